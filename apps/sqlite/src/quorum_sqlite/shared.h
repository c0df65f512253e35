/* The shared file, from which connections read pages without a request. `shared.py` explains it,
 * and writes its index through the functions here. This is a part of `vfs.c`.
 *
 * A word that changes while others read it is atomic, and sequentially consistent. All other bytes
 * are written once, before an atomic word or the name of the file leads to them. */

#define SHARED_NAME "shared"

enum { PAGE = 4096, FRAMES_MAX = 8192, BUCKETS = 4096, TEXT_BYTES = 160 };

typedef struct {
    uint32_t number, checksum; /* of the page */
    uint32_t previous;         /* the frame before this one in its bucket, or 0 */
    uint32_t count;            /* the last frame of a commit has the size of the database, */
    uint64_t state;            /* and the tag of its state */
} Frame;

/* The beginning of the file. Frames are numbered from 1; frame 0 can have a state, but no page. */
typedef struct {
    _Atomic uint64_t lease_end, stale_end; /* in nanoseconds of `lease_time` */
    _Atomic uint32_t is_sealed, last;      /* `last` is the frame of the newest state */
    uint64_t id;
    char clock[TEXT_BYTES], database[TEXT_BYTES];
    _Atomic uint32_t newest[BUCKETS]; /* frames, by the number of their page modulo BUCKETS */
    Frame frames[FRAMES_MAX];
} Index;

_Static_assert(ATOMIC_LLONG_LOCK_FREE == 2, "atomic operations must work between processes");

enum { INDEX_BYTES = (sizeof(Index) / PAGE + 1) * PAGE };

/* The clock. */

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

void quorum_initialize(Index *index, uint64_t id, const char *database) {
    index->id = id;
    describe_clock(index->clock);
    snprintf(index->database, TEXT_BYTES, "%s", database);
}

void quorum_add_frame(Index *index, uint32_t frame, uint32_t number, uint32_t checksum) {
    _Atomic uint32_t *newest = &index->newest[number % BUCKETS];
    index->frames[frame] = (Frame){number, checksum, atomic_load(newest)};
    atomic_store(newest, frame);
}

void quorum_publish(Index *index, uint32_t last, uint32_t count, uint64_t state) {
    index->frames[last].count = count;
    index->frames[last].state = state;
    atomic_store(&index->last, last);
}

/* The fences order these words before the server's next system call, which sends a message or
 * overwrites a page. */

void quorum_set_times(Index *index, uint64_t lease_end, uint64_t stale_end) {
    atomic_store(&index->lease_end, lease_end);
    atomic_store(&index->stale_end, stale_end);
    atomic_thread_fence(memory_order_seq_cst);
}

void quorum_seal(Index *index) {
    atomic_store(&index->is_sealed, 1);
    atomic_thread_fence(memory_order_seq_cst);
}

/* A connection's side. If one of these functions fails, the connection asks the server. */

typedef struct {
    Index *index; /* NULL while the files are closed */
    int frames, database, checksums;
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
    close(shared->frames);
    if (shared->database >= 0) close(shared->database);
    if (shared->checksums >= 0) close(shared->checksums);
    *shared = (Shared){0};
}

/* The three files only make reads faster, so they leave the upper half of the process's descriptors
 * to sockets and to the application. A new descriptor has the lowest free number. */
static int open_if_spare(int folder, const char *name) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit)) return -1;
    int file = openat(folder, name, O_RDONLY | O_CLOEXEC);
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
    *shared = (Shared){.index = index, .frames = file};
    describe_clock(clock);
    shared->has_same_clock = *clock && !strncmp(clock, index->clock, TEXT_BYTES);
    snprintf(name, sizeof name, "%.*s", TEXT_BYTES, index->database);
    shared->database = open_if_spare(folder, name);
    shared->checksums = open_if_spare(folder, strcat(name, ".checksums"));
    if (shared->database < 0 || shared->checksums < 0) close_shared(shared);
}

/* All three files come from the same folder, even if a restore replaces that meanwhile. */
static void open_shared(Shared *shared, const char *database) {
    char directory[2 * PATH_BYTES];
    if (!zlib_crc32 || !find_directory(database, directory)) return;
    int folder = open(strcat(directory, "/state"), O_RDONLY | O_CLOEXEC);
    if (folder < 0) return;
    open_shared_in(shared, folder);
    close(folder);
}

static int is_current(Shared *shared) {
    return shared->index && !atomic_load(&shared->index->is_sealed);
}

static uint64_t shared_id(Shared *shared) { return shared->index ? shared->index->id : 0; }

static void unpin(Shared *shared) {
    if (shared->is_pinned) flock(shared->frames, LOCK_UN);
    shared->is_pinned = 0;
}

/* Begin a transaction on the newest state, if the server allows that now. Return its tag, or 0.
 *
 * The order matters. The server publishes a state before it sets the lease that covers it, and it
 * seals the file before it looks for pins. */
static uint64_t pin_newest(Shared *shared, int may_be_stale) {
    Index *index = shared->index;
    if (!index || !shared->has_same_clock) return 0;
    uint64_t end = atomic_load(may_be_stale ? &index->stale_end : &index->lease_end);
    if (lease_time() >= end || flock(shared->frames, LOCK_SH | LOCK_NB)) return 0;
    shared->is_pinned = 1;
    shared->last = atomic_load(&index->last);
    if (!is_current(shared) || shared->last >= FRAMES_MAX) {
        unpin(shared);
        return 0;
    }
    shared->count = index->frames[shared->last].count;
    return index->frames[shared->last].state;
}

/* Return the transaction's frame of a page, 0 if there is none, or -1 if the index is damaged. */
static int find_frame(Shared *shared, uint32_t number) {
    Frame *frames = shared->index->frames;
    uint32_t frame = atomic_load(&shared->index->newest[number % BUCKETS]);
    for (uint32_t limit = FRAMES_MAX; frame < limit; limit = frame, frame = frames[frame].previous)
        if (!frame || (frame <= shared->last && frames[frame].number == number)) return frame;
    return -1;
}

/* Return whether the page could be read, and is sound. */
static int read_shared(Shared *shared, uint32_t number, void *page) {
    int frame = number < shared->count && is_current(shared) ? find_frame(shared, number) : -1;
    uint32_t checksum;
    if (frame < 0) return 0;
    if (frame) {
        if (pread(shared->frames, page, PAGE, INDEX_BYTES + (frame - 1) * PAGE) != PAGE) return 0;
        checksum = shared->index->frames[frame].checksum;
    } else {
        uint8_t bytes[4];
        if (pread(shared->database, page, PAGE, (int64_t)number * PAGE) != PAGE) return 0;
        if (pread(shared->checksums, bytes, 4, (int64_t)number * 4) != 4) return 0;
        checksum = bytes[0] | bytes[1] << 8 | bytes[2] << 16 | (uint32_t)bytes[3] << 24;
    }
    atomic_thread_fence(memory_order_seq_cst);
    if (!is_current(shared)) return 0; /* a checkpoint may have overwritten the page */
    int is_lost = !memcmp(page, "\377\377\377\377", 4); /* see `DAMAGED` in `pages.py` */
    return !is_lost && zlib_crc32(number, page, PAGE) == checksum;
}
