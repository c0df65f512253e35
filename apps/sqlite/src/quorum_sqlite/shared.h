/* The shared file, from which connections read pages without a request. `shared.py` explains it,
 * and writes its index through the functions here. This is a part of `vfs.c`.
 *
 * A word that changes while others read it is atomic, and sequentially consistent. All other bytes
 * are written once, before an atomic word or the name of the file leads to them.
 *
 * Everything here has check bits. Otherwise one flipped bit could lead to an older version of a page,
 * whose own checksum is right, and the next write would carry that version to all servers. */

#define SHARED_NAME "shared-2"

enum { PAGE = 4096, FRAMES_MAX = 8192, BUCKETS = 4096, TEXT_BYTES = 160 };

enum { UNSEALED = 0x4F50454E }; /* any other value is a seal, so no damage can remove one */

/* Each of these three begins with the `check_of` its other words. */

typedef struct {
    uint32_t check, number, checksum; /* the last two are those of the page */
    uint32_t previous;                /* the frame before this one in its bucket, or 0; guarded */
} Frame;

typedef struct {
    uint32_t check, count; /* the size of the database */
    uint64_t tag;
} State;

typedef struct {
    uint32_t check, unused;
    uint64_t id;
    char clock[TEXT_BYTES], database[TEXT_BYTES], frames[TEXT_BYTES];
} Header;

/* The file. Frames are numbered from 1, and a state by its last frame. The times and the numbers of
 * frames are `guarded`. */
typedef struct {
    _Atomic uint64_t lease_end, stale_end; /* in ticks of `lease_time` */
    _Atomic uint32_t seal, last;           /* `last` is the newest state */
    Header header;
    _Atomic uint32_t newest[BUCKETS]; /* frames, by the number of their page modulo BUCKETS */
    Frame frames[FRAMES_MAX];
    State states[FRAMES_MAX];
} Index;

_Static_assert(ATOMIC_LLONG_LOCK_FREE == 2, "atomic operations must work between processes");

enum { INDEX_BYTES = (sizeof(Index) / PAGE + 1) * PAGE };

/* The check bits. */

/* Append 16 check bits to a value of up to 48 bits. Neither zeros nor ones are a valid result. */
static uint64_t guarded(uint64_t value) {
    return value << 16 | ((value ^ value >> 16 ^ value >> 32 ^ 0xA5A5) & 0xFFFF);
}

/* Return the value in a guarded word, or -1 if that is damaged. */
static int64_t unguarded(uint64_t word) {
    return guarded(word >> 16) == word ? (int64_t)(word >> 16) : -1;
}

/* Hash a record after its first word, and its place, as FNV-1a does. Any one changed word shows. */
static uint32_t check_of(const void *record, size_t size, uint32_t place) {
    uint32_t hash = 2166136261u ^ place, word;
    for (size_t offset = sizeof word; offset < size; offset += sizeof word) {
        memcpy(&word, (const char *)record + offset, sizeof word);
        hash = (hash ^ word) * 16777619u;
    }
    return hash;
}

#define CHECK_OF(record, place) check_of(&(record), sizeof(record), place)

/* The clock. */

enum { TICK_NANOSECONDS = 50000 }; /* 48 bits of ticks last for centuries */

#ifdef CLOCK_BOOTTIME /* it goes on while the machine is suspended */
#define LEASE_CLOCK CLOCK_BOOTTIME
#else
#define LEASE_CLOCK CLOCK_MONOTONIC
#endif

static uint64_t nanoseconds(struct timespec time) {
    return time.tv_sec * 1000000000ULL + time.tv_nsec;
}

static uint64_t lease_time(void) {
    struct timespec now;
    clock_gettime(LEASE_CLOCK, &now);
    return nanoseconds(now);
}

/* Name this process's clock by the machine's boot and the offsets of the time namespace. The text
 * is empty if these are unknown, or if a preloaded library has replaced the kernel's clock. */
static void describe_clock(char text[TEXT_BYTES]) {
    *text = 0;
#ifdef __linux__
    struct timespec kernel = {0};
    uint64_t before = lease_time();
    syscall(SYS_clock_gettime, LEASE_CLOCK, &kernel);
    if (nanoseconds(kernel) < before || nanoseconds(kernel) > lease_time()) return;
    read_text("/proc/sys/kernel/random/boot_id", text, TEXT_BYTES);
    size_t length = strlen(text);
    if (length) read_text("/proc/self/timens_offsets", text + length, TEXT_BYTES - length);
#endif
}

/* The server's side. */

int quorum_index_bytes(void) { return INDEX_BYTES; }
int quorum_frames_max(void) { return FRAMES_MAX; }

void quorum_initialize(Index *index, uint64_t id, const char *database, const char *frames) {
    Header *header = &index->header;
    header->id = id;
    describe_clock(header->clock);
    snprintf(header->database, TEXT_BYTES, "%s", database);
    snprintf(header->frames, TEXT_BYTES, "%s", frames);
    header->check = CHECK_OF(*header, 0);
    for (int bucket = 0; bucket < BUCKETS; bucket++) atomic_init(&index->newest[bucket], guarded(0));
    atomic_store(&index->seal, UNSEALED);
}

/* The bucket is copied with its check bits, so that the new frame does not hide its damage. */
void quorum_add_frame(Index *index, uint32_t position, uint32_t number, uint32_t checksum) {
    _Atomic uint32_t *newest = &index->newest[number % BUCKETS];
    Frame frame = {.number = number, .checksum = checksum, .previous = atomic_load(newest)};
    frame.check = CHECK_OF(frame, position);
    index->frames[position] = frame;
    atomic_store(newest, guarded(position));
}

void quorum_publish(Index *index, uint32_t last, uint32_t count, uint64_t tag) {
    State state = {.count = count, .tag = tag};
    state.check = CHECK_OF(state, last);
    index->states[last] = state;
    atomic_store(&index->last, guarded(last));
}

/* The fences order these words before the server's next system call, which sends a message or
 * overwrites a page. */

void quorum_set_times(Index *index, uint64_t lease_end, uint64_t stale_end) {
    atomic_store(&index->lease_end, guarded(lease_end / TICK_NANOSECONDS));
    atomic_store(&index->stale_end, guarded(stale_end / TICK_NANOSECONDS));
    atomic_thread_fence(memory_order_seq_cst);
}

void quorum_seal(Index *index) {
    atomic_store(&index->seal, 0);
    atomic_thread_fence(memory_order_seq_cst);
}

/* A connection's side. If one of these functions fails, the connection asks the server. */

typedef struct {
    Index *index; /* NULL while the files are closed */
    uint64_t id;
    int file, frames, database, checksums;
    int has_same_clock, is_pinned;
    uint32_t last, count; /* the transaction's state; with a count of 0 it reads no page here */
} Shared;

static unsigned long (*zlib_crc32)(unsigned long, const void *, unsigned);

/* Loading zlib now saves the build from needing its headers. */
static void load_zlib(void) {
    void *zlib = dlopen("libz.so.1", RTLD_NOW);
    if (zlib) *(void **)&zlib_crc32 = dlsym(zlib, "crc32");
}

static void close_shared(Shared *shared) {
    if (!shared->index) return;
    munmap(shared->index, INDEX_BYTES);
    close(shared->file);
    if (shared->frames >= 0) close(shared->frames);
    if (shared->database >= 0) close(shared->database);
    if (shared->checksums >= 0) close(shared->checksums);
    *shared = (Shared){0};
}

/* The four files only make reads faster, so they leave the upper half of the process's descriptors
 * to sockets and to the application. A new descriptor has the lowest free number. */
static int open_if_spare(int folder, const char *name) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit)) return -1;
    int file = open_to_read(folder, name);
    if (file < 0 || (rlim_t)file < limit.rlim_cur / 2) return file;
    close(file);
    return -1;
}

static void open_shared_in(Shared *shared, int folder) {
    char clock[TEXT_BYTES], name[2 * TEXT_BYTES];
    int file = open_if_spare(folder, SHARED_NAME);
    if (file < 0) return;
    int is_whole = lseek(file, 0, SEEK_END) >= INDEX_BYTES; /* a power cut can shorten it */
    Index *index = is_whole ? mmap(NULL, INDEX_BYTES, PROT_READ, MAP_SHARED, file, 0) : MAP_FAILED;
    if (index == MAP_FAILED) {
        close(file);
        return;
    }
    Header header = index->header;
    *shared = (Shared){index, header.id, file, .frames = -1, .database = -1, .checksums = -1};
    if (header.check == CHECK_OF(header, 0)) {
        describe_clock(clock);
        shared->has_same_clock = *clock && !strncmp(clock, header.clock, TEXT_BYTES);
        snprintf(name, sizeof name, "%s.checksums", header.database);
        shared->frames = open_if_spare(folder, header.frames);
        shared->database = open_if_spare(folder, header.database);
        shared->checksums = open_if_spare(folder, name);
    }
    if (shared->frames < 0 || shared->database < 0 || shared->checksums < 0) close_shared(shared);
}

/* All four files come from the same folder, even if a restore replaces that meanwhile. */
static void open_shared(Shared *shared, const char *database) {
    char directory[2 * PATH_BYTES];
    if (!zlib_crc32 || !find_directory(database, directory)) return;
    int folder = open_to_read(AT_FDCWD, strcat(directory, "/state"));
    if (folder < 0) return;
    open_shared_in(shared, folder);
    close(folder);
}

static int is_current(Shared *shared) {
    return shared->index && atomic_load(&shared->index->seal) == UNSEALED;
}

static uint64_t shared_id(Shared *shared) { return shared->id; }

static void unpin(Shared *shared) {
    if (shared->is_pinned) flock(shared->file, LOCK_UN);
    shared->is_pinned = 0;
}

/* Begin a transaction on the newest state, if the server allows that now. Return its tag, or 0.
 *
 * The order matters. The server publishes a state before it sets the lease that covers it, and it
 * seals the file before it looks for pins. */
static uint64_t pin_newest(Shared *shared, int may_be_stale) {
    Index *index = shared->index;
    if (!index || !shared->has_same_clock) return 0;
    int64_t end = unguarded(atomic_load(may_be_stale ? &index->stale_end : &index->lease_end));
    int64_t now = lease_time() / TICK_NANOSECONDS;
    if (now >= end || flock(shared->file, LOCK_SH | LOCK_NB)) return 0;
    shared->is_pinned = 1;
    int64_t last = unguarded(atomic_load(&index->last));
    if (is_current(shared) && last >= 0 && last < FRAMES_MAX) {
        State state = index->states[last];
        shared->last = last;
        shared->count = state.count;
        if (state.check == CHECK_OF(state, last)) return state.tag;
    }
    unpin(shared);
    return 0;
}

/* Return the transaction's frame of a page, 0 if there is none, or -1 if the index is damaged. */
static int find_frame(Shared *shared, uint32_t number, uint32_t *checksum) {
    int64_t position = unguarded(atomic_load(&shared->index->newest[number % BUCKETS]));
    for (int64_t limit = FRAMES_MAX; position > 0 && position < limit;) {
        Frame frame = shared->index->frames[position];
        if (frame.check != CHECK_OF(frame, position)) return -1;
        *checksum = frame.checksum;
        if (position <= shared->last && frame.number == number) return position;
        limit = position;
        position = unguarded(frame.previous);
    }
    return position == 0 ? 0 : -1;
}

/* Return whether the page could be read, and is sound. */
static int read_shared(Shared *shared, uint32_t number, void *page) {
    if (number >= shared->count || !is_current(shared)) return 0;
    uint32_t checksum = 0;
    int frame = find_frame(shared, number, &checksum);
    if (frame < 0) return 0;
    if (frame) {
        if (pread(shared->frames, page, PAGE, (frame - 1) * PAGE) != PAGE) return 0;
    } else {
        uint8_t bytes[4];
        if (pread(shared->database, page, PAGE, (int64_t)number * PAGE) != PAGE) return 0;
        if (pread(shared->checksums, bytes, 4, (int64_t)number * 4) != 4) return 0;
        checksum = bytes[0] | bytes[1] << 8 | bytes[2] << 16 | (uint32_t)bytes[3] << 24;
    }
    atomic_thread_fence(memory_order_seq_cst);
    if (!is_current(shared)) return 0; /* a checkpoint may have overwritten the page */
    int is_lost = !memcmp(page, "\377\377\377\377", 4); /* see `DAMAGED` in `frames.py` */
    return !is_lost && zlib_crc32(number, page, PAGE) == checksum;
}
