/* An SQLite extension that leads the name of a replicated database to its server.
 *
 * It registers a VFS (https://sqlite.org/vfs.html) as the default one. SQLite sees an ordinary file
 * with a rollback journal, but locks and writes are requests to the server's Unix socket. Where
 * SQLite would sync the file, the server commits the pages through Raft. `protocol.py` describes the
 * requests, and `session.py` answers them. A reader usually needs none: see `shared.h`. All other
 * files stay with the native VFS.
 *
 * This is C so that no Python code runs inside SQLite. There it would swallow the exceptions of
 * signal handlers, and wait for the GIL while it holds the mutex of a connection.
 */

#define _GNU_SOURCE
#define _FILE_OFFSET_BITS 64
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

#include "names.h"
#include "shared.h"
#include "sqlite_abi.h"

enum {
    BEGIN_READ, BEGIN_STALE_READ, BEGIN_WRITE, UPGRADE, READ, WRITE, SYNC, RELEASE, END,
    BEGIN_SALVAGE, ATTACH, KEEP_TURN
};
enum {
    WAITING = -1, /* the code of a reply that only says that the server is still at work */
    PAGES_MAX = 64, /* in one reply, and in the buffer of a transaction */
    REASON_BYTES = 512,
    MEMORY_BYTES = 64 << 10, /* a journal keeps so much in memory, and the rest in a file */
    GRACE_MS = 3000,         /* covers an election; the connection's own timeout begins after it */
    SILENCE_MS = 30000,      /* after so long without a reply, the server counts as dead */
    RECONNECT_MS = 50,
    GUESS_MS = 100, /* less than `GUESS_SECONDS` in `session.py` */
};

typedef struct { uint32_t kind, number; uint64_t shared_id; } Request;
typedef struct {
    int32_t code;
    uint32_t reason_bytes, pages, count;
    uint64_t state, shared_id, last_frame;
} Reply;

static sqlite3_vfs *native, replicated;

/* The database file of one connection. */

typedef struct Database {
    sqlite3_file file;
    struct Database *next; /* in the list `databases` */
    const char *path;
    void **connection;   /* with `cache=shared`, SQLite puts the present user of the file there */
    void **busy_handler; /* a function of SQLite, and its argument */
    int socket;          /* -1 without a connection; closing it rolls the transaction back */
    int lock, has_turn, is_cache_valid, is_read_only;
    int64_t began;       /* when the transaction has asked to begin, in milliseconds */
    uint32_t begin_read; /* the request with which a reader begins */
    uint32_t count;      /* of pages */
    uint64_t state;      /* the tag of the state whose pages SQLite has in its cache, or 0 */
    int is_local;        /* the server does not know of the transaction */
    Shared shared;
    char reason[REASON_BYTES];      /* of the last error */
    char waiting_for[REASON_BYTES]; /* becomes the reason if the connection gives up */
    /* Some pages of that state, each at its number modulo PAGES_MAX. */
    int64_t numbers[PAGES_MAX];
    char (*pages)[PAGE];
    /* Written pages that go out together with the next request. */
    size_t unsent_bytes;
    char *unsent;
} Database;

enum { UNSENT_BYTES_MAX = 16 * (sizeof(Request) + PAGE) };

static int64_t now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

/* A forked child closes its copies of all sockets and shared files. Otherwise a dead parent would
 * keep its turn for as long as the child lives, and each would remove the pins of the other. The
 * mutex keeps a fork from happening while one of these is opened or closed. */

static Database *databases;
static pthread_mutex_t fork_mutex = PTHREAD_MUTEX_INITIALIZER;

static void block_forks(void) { pthread_mutex_lock(&fork_mutex); }
static void allow_forks(void) { pthread_mutex_unlock(&fork_mutex); }
static int is_connected(Database *db) { return db->socket >= 0; }

static void open_socket(Database *db) {
    block_forks();
    db->socket = above_stderr(socket(AF_UNIX, SOCK_STREAM, 0));
    if (is_connected(db)) fcntl(db->socket, F_SETFD, FD_CLOEXEC);
    allow_forks();
}

static void disconnect(Database *db) {
    db->unsent_bytes = 0;
    if (!is_connected(db)) return;
    block_forks();
    close(db->socket);
    db->socket = -1;
    allow_forks();
}

static void reopen_shared(Database *db) {
    block_forks();
    close_shared(&db->shared);
    open_shared(&db->shared, db->path);
    allow_forks();
}

static void disconnect_child(void) {
    allow_forks();
    for (Database *db = databases; db; db = db->next) {
        disconnect(db);
        close_shared(&db->shared);
        db->is_local = 0;
        if (db->lock != SQLITE_LOCK_NONE)
            strcpy(db->reason, "The transaction belongs to the process that has forked this one.");
    }
}

static int lose_server(Database *db, int code) {
    const char *outcome = code == SQLITE_IOERR_FSYNC ? "The outcome of the commit is unknown"
                                                     : "The transaction has changed nothing";
    snprintf(db->reason, REASON_BYTES,
             "The server of %.300s is not running, or does not answer. %s.", db->path, outcome);
    disconnect(db);
    return code;
}

/* Correct the reason if the server or the database only seems gone, for lack of a descriptor. */
static void explain_file_limit(Database *db) {
    int probe = open_to_read(AT_FDCWD, "/");
    if (probe >= 0) close(probe);
    else if (errno == EMFILE)
        strcpy(db->reason, "This process has too many open files. The transaction has changed "
                           "nothing. Close some connections, or raise the limit with `ulimit -n`.");
}

/* Give the reason for this `errno`. Return SQLITE_PERM if waiting for the server would not help. */
static int fail_to_connect(Database *db, const char *directory, int error) {
    lose_server(db, SQLITE_IOERR_ACCESS);
    if (error == EACCES || error == EPERM || error == EAFNOSUPPORT) {
        snprintf(db->reason, REASON_BYTES,
                 "This process lacks the permission to connect to the Unix socket in %.200s/state. "
                 "Run it in the group of that directory, give the group all rights to it, and "
                 "restart the server. A sandbox must allow Unix sockets.", directory);
        return SQLITE_PERM;
    }
    if (error == ENOENT)
        snprintf(db->reason, REASON_BYTES,
                 "The server is not running, or a sandbox hides its directory %.300s from this "
                 "process. The transaction has changed nothing.", directory);
    explain_file_limit(db);
    return SQLITE_IOERR_ACCESS;
}

/* Return a result code. */
static int connect_to_server(Database *db) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct timeval limit = {.tv_sec = SILENCE_MS / 1000};
    char directory[PATH_BYTES];
    if (is_connected(db)) return SQLITE_OK;
    if (!find_directory(db->path, directory)) return fail_to_connect(db, directory, 0);
    int folder = -1, size = sizeof address.sun_path;
    if (snprintf(address.sun_path, size, "%s/state/" SOCKET_NAME, directory) >= size) {
        folder = open_to_read(AT_FDCWD, directory); /* gives the path a short name on Linux */
        if (folder < 0) return fail_to_connect(db, directory, errno);
        snprintf(address.sun_path, size, "/proc/self/fd/%d/state/" SOCKET_NAME, folder);
    }
    open_socket(db);
    int error = is_connected(db) ? 0 : errno;
    setsockopt(db->socket, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit);
    if (!error && connect(db->socket, (struct sockaddr *)&address, sizeof address)) error = errno;
    if (folder >= 0) close(folder);
    return error ? fail_to_connect(db, directory, error) : SQLITE_OK;
}

/* Return whether the socket has data, or has ended, within this time. Signals do not extend it. */
static int is_readable(int socket, int64_t milliseconds) {
    struct pollfd wanted = {.fd = socket, .events = POLLIN};
    for (int64_t deadline = now_ms() + milliseconds;; milliseconds = deadline - now_ms()) {
        int ready = poll(&wanted, 1, milliseconds > 0 ? (int)milliseconds : 0);
        if (ready >= 0 || errno != EINTR) return ready > 0;
    }
}

static int receive(Database *db, void *buffer, size_t size) {
    for (size_t done = 0; done < size;) {
        ssize_t count = recv(db->socket, (char *)buffer + done, size - done, MSG_DONTWAIT);
        if (count > 0) done += count;
        else if (count == 0 || errno != EAGAIN || !is_readable(db->socket, SILENCE_MS)) return 0;
    }
    return 1;
}

static int flush(Database *db) {
    for (size_t done = 0; done < db->unsent_bytes;) {
        ssize_t count = send(db->socket, db->unsent + done, db->unsent_bytes - done, MSG_NOSIGNAL);
        if (count >= 0) done += count;
        else if (errno != EINTR) return 0;
    }
    db->unsent_bytes = 0;
    return 1;
}

/* Send a request. One with a page waits for the next request, as long as there is room. */
static int send_request(Database *db, uint32_t kind, uint32_t number, const void *page) {
    Request request = {kind, number, shared_id(&db->shared)};
    memcpy(db->unsent + db->unsent_bytes, &request, sizeof request);
    db->unsent_bytes += sizeof request;
    if (!page) return flush(db);
    memcpy(db->unsent + db->unsent_bytes, page, PAGE);
    db->unsent_bytes += PAGE;
    return db->unsent_bytes < UNSENT_BYTES_MAX || flush(db);
}

static int receive_reply(Database *db, Reply *reply) {
    uint32_t numbers[PAGES_MAX];
    if (!receive(db, reply, sizeof *reply)) return 0;
    unpin(&db->shared); /* the server has a view for the transaction now */
    if (reply->pages > PAGES_MAX || reply->reason_bytes >= REASON_BYTES) return 0;
    if (reply->reason_bytes) {
        char *text = reply->code == WAITING ? db->waiting_for : db->reason;
        memset(text, 0, REASON_BYTES);
        if (!receive(db, text, reply->reason_bytes)) return 0;
    }
    if (!receive(db, numbers, reply->pages * sizeof *numbers)) return 0;
    for (uint32_t each = 0; each < reply->pages; each++) {
        uint32_t slot = numbers[each] % PAGES_MAX;
        db->numbers[slot] = -1;
        if (!receive(db, db->pages[slot], PAGE)) return 0;
        db->numbers[slot] = numbers[each];
    }
    return 1;
}

/* Make a request within a transaction, and return its result code. */
static int call(Database *db, uint32_t kind, uint32_t number) {
    Reply reply;
    if (!is_connected(db)) return SQLITE_IOERR_ACCESS; /* the reason is that of the first failure */
    if (!send_request(db, kind, number, NULL)) return lose_server(db, SQLITE_IOERR_ACCESS);
    do {
        if (!receive_reply(db, &reply))
            return lose_server(db, kind == SYNC ? SQLITE_IOERR_FSYNC : SQLITE_IOERR_ACCESS);
    } while (reply.code == WAITING);
    if (kind == SYNC && reply.code == SQLITE_OK) db->state = reply.state;
    return reply.code;
}

/* Hand a local transaction over to the server. The request that follows reports any failure. */
static void attach(Database *db) {
    if (!db->is_local) return;
    db->is_local = 0;
    if (is_connected(db) && is_readable(db->socket, 0)) disconnect(db); /* its server has ended */
    if (connect_to_server(db) == SQLITE_OK) send_request(db, ATTACH, db->shared.last, NULL);
}

/* Waiting for a lock. SQLite's busy handler knows the connection's timeout, and sleeps through this
 * VFS. A reply ends that sleep, so a writer keeps its place in the queue, and wastes no turn. */

static _Thread_local int awaited_socket = -1;

static int sleep_or_wake(sqlite3_vfs *vfs, int microseconds) {
    if (awaited_socket < 0) return native->sleep(native, microseconds);
    is_readable(awaited_socket, microseconds / 1000);
    return microseconds;
}

/* Wait a little for the server. Return 0 once the grace and the connection's timeout are over. */
static int keep_waiting(Database *db, int64_t began) {
    int64_t grace = began + GRACE_MS - now_ms();
    if (grace > 0) {
        is_readable(db->socket, db->socket < 0 ? RECONNECT_MS : grace);
        return 1;
    }
    awaited_socket = db->socket;
    int goes_on = db->busy_handler && ((int (*)(void *))db->busy_handler[0])(db->busy_handler[1]);
    awaited_socket = -1;
    return goes_on;
}

/* Leave the queue of writers. As on a file, the transaction can go on reading, or try again. */
static int cancel_upgrade(Database *db, Reply *reply) {
    if (!receive_reply(db, reply)) return lose_server(db, SQLITE_IOERR_ACCESS);
    if (reply->code != WAITING) return reply->code;
    int code = call(db, RELEASE, 0);
    return code == SQLITE_OK ? SQLITE_BUSY : code;
}

/* Ask for a lock. Return an I/O error if the server is gone, and SQLITE_BUSY after the timeout. */
static int request_lock(Database *db, uint32_t kind, int64_t began, Reply *reply) {
    /* Receiving notices a closed socket too, and first gets the reason for a refusal. */
    send_request(db, kind, 0, NULL);
    int has_heard = 0;
    while (keep_waiting(db, began)) {
        while (is_readable(db->socket, 0)) {
            if (!receive_reply(db, reply)) return lose_server(db, SQLITE_IOERR_ACCESS);
            if (reply->code != WAITING) return reply->code;
            if (kind == UPGRADE) send_request(db, kind, 0, NULL);
            has_heard = 1;
        }
    }
    if (!has_heard) return lose_server(db, kind == UPGRADE ? SQLITE_IOERR_ACCESS : SQLITE_BUSY);
    strcpy(db->reason, db->waiting_for);
    return kind == UPGRADE ? cancel_upgrade(db, reply) : SQLITE_BUSY;
}

/* SQLite takes a shared lock before each write. A writer must wait for its turn first, and not
 * read a state that is outdated when the turn comes. So look at the statement that asks.
 *
 * This is a guess: the statement may write only to a temporary table, or find nothing to do. So the
 * server takes the turn back unless `keep_turn` follows soon. */
static int will_write(Database *db) {
    if (db->is_read_only) return 0;
    for (void *each = NULL; (each = sqlite3.next_stmt(*db->connection, each));)
        if (sqlite3.stmt_busy(each) && !sqlite3.stmt_readonly(each)) return 1;
    return 0;
}

/* Confirm that guess. Return 0 if the server may have taken the turn back before it was told. */
static int keep_turn(Database *db) {
    return db->has_turn && send_request(db, KEEP_TURN, 0, NULL) && now_ms() < db->began + GUESS_MS;
}

static void forget_pages(Database *db) { memset(db->numbers, -1, sizeof db->numbers); }

static void set_state(Database *db, uint64_t state, uint32_t count) {
    if (state != db->state) {
        forget_pages(db);
        db->is_cache_valid = 0;
    }
    db->state = state;
    db->count = count;
}

/* Return whether a reader has begun without a request. */
static int begin_locally(Database *db) {
    if (!is_current(&db->shared)) reopen_shared(db);
    uint64_t state = pin_newest(&db->shared, db->begin_read != BEGIN_READ);
    if (state) set_state(db, state, db->shared.count);
    return db->is_local = state != 0;
}

static int begin(Database *db) {
    uint32_t kind = will_write(db) ? BEGIN_WRITE : db->begin_read;
    if (kind != BEGIN_WRITE && begin_locally(db)) return SQLITE_OK;
    int64_t began = db->began = now_ms();
    Reply reply;
    int code;
    do { /* a server that restarts is no error */
        code = connect_to_server(db);
        if (code == SQLITE_OK) code = request_lock(db, kind, began, &reply);
    } while (db->socket < 0 && code == SQLITE_IOERR_ACCESS && keep_waiting(db, began));
    if (code != SQLITE_OK) {
        disconnect(db); /* this gives up the place in the queue */
        return code == SQLITE_IOERR_ACCESS ? SQLITE_BUSY : code;
    }
    set_state(db, reply.state, reply.count);
    if (shared_id(&db->shared) != reply.shared_id) reopen_shared(db);
    db->shared.count = shared_id(&db->shared) == reply.shared_id ? reply.count : 0;
    db->shared.last = reply.last_frame;
    db->has_turn = kind == BEGIN_WRITE;
    return SQLITE_OK;
}

/* End the turn with SYNC, which commits, or with RELEASE. */
static int end_turn(Database *db, uint32_t kind) {
    if (!db->has_turn) return SQLITE_OK;
    db->has_turn = 0;
    forget_pages(db); /* some may be of a write that is not committed */
    return call(db, kind, 0);
}

static int database_lock(sqlite3_file *file, int level) {
    Database *db = (Database *)file;
    Reply reply;
    int code = SQLITE_OK;
    if (level <= db->lock) return SQLITE_OK;
    if (level == SQLITE_LOCK_SHARED) {
        code = begin(db);
    } else if (db->lock == SQLITE_LOCK_SHARED && !is_intact(db->path)) {
        snprintf(db->reason, REASON_BYTES,
                 "%.300s was overwritten or deleted. The cluster still has its data. Move away "
                 "what is in its place, and restart the server.", db->path);
        explain_file_limit(db);
        code = SQLITE_IOERR_ACCESS;
    } else if (db->lock == SQLITE_LOCK_SHARED && !keep_turn(db)) {
        attach(db);
        if (!is_connected(db)) return SQLITE_IOERR_ACCESS;
        code = request_lock(db, UPGRADE, now_ms(), &reply);
        db->has_turn = code == SQLITE_OK;
    }
    if (code != SQLITE_OK) return code;
    db->lock = level;
    return SQLITE_OK;
}

static int database_unlock(sqlite3_file *file, int level) {
    Database *db = (Database *)file;
    end_turn(db, RELEASE);
    if (level == SQLITE_LOCK_NONE && db->lock != level) {
        unpin(&db->shared);
        if (!db->is_local && is_connected(db) && !send_request(db, END, 0, NULL)) disconnect(db);
        db->is_local = 0;
    }
    db->lock = level;
    return SQLITE_OK;
}

/* Put a page into its place in `db->pages`. */
static int fetch_page(Database *db, uint32_t number) {
    uint32_t slot = number % PAGES_MAX;
    db->numbers[slot] = -1;
    if (read_shared(&db->shared, number, db->pages[slot])) {
        db->numbers[slot] = number;
        return SQLITE_OK;
    }
    attach(db);
    return call(db, READ, number);
}

static int database_read(sqlite3_file *file, void *buffer, int size, int64_t offset) {
    Database *db = (Database *)file;
    uint32_t number = offset / PAGE, slot = number % PAGES_MAX;
    int code = SQLITE_OK;
    if (offset == 24 && size == 16 && !db->is_cache_valid) {
        /* SQLite keeps its cache if this change counter is the same as before. But after a
         * restore or a failed commit, the same counter can stand for other content. */
        memset(buffer, 0xFE, size);
        db->is_cache_valid = 1;
        return SQLITE_OK;
    }
    if (db->lock == SQLITE_LOCK_NONE || number >= db->count) {
        memset(buffer, 0, size);
        return SQLITE_IOERR_SHORT_READ;
    }
    if (offset % PAGE + size > PAGE) return SQLITE_IOERR_ACCESS;
    /* A writer has reserved the file by now. So this statement writes to another database. */
    if (db->lock == SQLITE_LOCK_SHARED && number > 0) code = end_turn(db, RELEASE);
    if (code != SQLITE_OK) return code;
    /* SQLite caches whole pages itself, but reads a part of the first one for each transaction. */
    if (size == PAGE && read_shared(&db->shared, number, buffer)) return SQLITE_OK;
    if (db->numbers[slot] != number) code = fetch_page(db, number);
    if (code == SQLITE_OK) memcpy(buffer, db->pages[slot] + offset % PAGE, size);
    return code;
}

static int database_write(sqlite3_file *file, const void *page, int size, int64_t offset) {
    Database *db = (Database *)file;
    uint32_t number = offset / PAGE;
    if (size != PAGE || offset % PAGE) {
        strcpy(db->reason, "The pages of a replicated database have 4096 bytes.");
        return SQLITE_IOERR_ACCESS;
    }
    /* SQLite writes without the turn to undo a failed commit, which has left no trace, and in
     * exclusive locking mode. The error makes it drop its cache. */
    if (!db->has_turn && !*db->reason)
        strcpy(db->reason, "A replicated database needs `PRAGMA locking_mode = NORMAL`.");
    if (!db->has_turn || !is_connected(db)) return SQLITE_IOERR_ACCESS;
    if (db->numbers[number % PAGES_MAX] == number) db->numbers[number % PAGES_MAX] = -1;
    db->state = db->shared.count = 0; /* only the server has the written pages */
    if (number >= db->count) db->count = number + 1;
    return send_request(db, WRITE, number, page) ? SQLITE_OK : lose_server(db, SQLITE_IOERR_ACCESS);
}

static int database_truncate(sqlite3_file *file, int64_t size) {
    ((Database *)file)->count = size / PAGE; /* the server reads the size from the first page */
    return SQLITE_OK;
}

static int database_size(sqlite3_file *file, int64_t *size) {
    *size = (int64_t)((Database *)file)->count * PAGE;
    return SQLITE_OK;
}

/* Answer `PRAGMA quorum_error`, and ignore two settings with which a program would only get errors.
 * No commit depends on this: a pragma can reach an attached database without coming here. */
static int pragma(Database *db, char **words) {
    const char *name = words[1], *value = words[2], *answer = NULL;
    if (!strcasecmp(name, "quorum_error")) answer = db->reason;
    if (value && !strcasecmp(name, "locking_mode")) answer = "normal";
    if (value && !strcasecmp(name, "page_size")) answer = "4096";
    if (!answer) return SQLITE_NOTFOUND;
    words[0] = sqlite3.mprintf("%s", answer);
    return SQLITE_OK;
}

static int database_control(sqlite3_file *file, int operation, void *argument) {
    Database *db = (Database *)file;
    switch (operation) {
    case SQLITE_FCNTL_SYNC: return end_turn(db, SYNC); /* also with `synchronous = OFF` */
    case SQLITE_FCNTL_COMMIT_PHASETWO: return end_turn(db, RELEASE); /* a commit without changes */
    case SQLITE_FCNTL_PRAGMA: return pragma(db, argument);
    case SQLITE_FCNTL_BUSYHANDLER: db->busy_handler = argument; return SQLITE_OK;
    case SQLITE_FCNTL_PDB: db->connection = argument; return SQLITE_OK;
    default: return SQLITE_NOTFOUND;
    }
}

static int database_close(sqlite3_file *file) {
    Database *db = (Database *)file;
    disconnect(db);
    block_forks();
    close_shared(&db->shared);
    Database **link = &databases;
    while (*link != db) link = &(*link)->next;
    *link = db->next;
    allow_forks();
    free(db->pages);
    free(db->unsent);
    return SQLITE_OK;
}

static int do_nothing(sqlite3_file *file, int argument) { return SQLITE_OK; }
static int is_never_reserved(sqlite3_file *file, int *answer) { return *answer = 0; }
static int sector_size(sqlite3_file *file) { return 512; }
static int no_characteristics(sqlite3_file *file) { return 0; }

static const sqlite3_io_methods database_methods = {
    1, database_close, database_read, database_write, database_truncate, do_nothing, database_size,
    database_lock, database_unlock, is_never_reserved, database_control, sector_size,
    no_characteristics,
};

static int open_database(Database *db, const char *path, int flags) {
    *db = (Database){.path = path, .socket = -1, .begin_read = BEGIN_READ};
    db->is_read_only = flags & SQLITE_OPEN_READONLY;
    if (is_forbidden(path)) return SQLITE_PERM;
    if (!is_intact(path)) return SQLITE_CANTOPEN;
    /* With these options SQLite takes no locks, so it would see an empty database. */
    if (sqlite3.uri_boolean(path, "immutable", 0) || sqlite3.uri_boolean(path, "nolock", 0))
        return SQLITE_CANTOPEN;
    if (sqlite3.uri_boolean(path, "stale", 0)) db->begin_read = BEGIN_STALE_READ;
    if (sqlite3.uri_boolean(path, "salvage", 0)) db->begin_read = BEGIN_SALVAGE;
    block_forks();
    db->next = databases;
    databases = db;
    allow_forks();
    db->pages = malloc(PAGES_MAX * PAGE);
    db->unsent = malloc(UNSENT_BYTES_MAX + sizeof(Request));
    if (!db->pages || !db->unsent || !remember(path)) {
        database_close(&db->file);
        return SQLITE_NOMEM;
    }
    db->file.methods = &database_methods;
    return SQLITE_OK;
}

/* Journals. They serve only for a rollback, and need not survive a crash, because the server gets
 * all of a transaction or nothing. A large one continues in a file without a name. */

typedef struct {
    sqlite3_file file;
    const char *database; /* its name */
    char *memory;
    int descriptor;
    int64_t size;
} Journal;

/* Return how many bytes of a range lie before this limit. */
static int bytes_before(int64_t limit, int size, int64_t offset) {
    return offset >= limit ? 0 : offset + size > limit ? limit - offset : size;
}

static int journal_read(sqlite3_file *file, void *buffer, int size, int64_t offset) {
    Journal *journal = (Journal *)file;
    int found = bytes_before(journal->size, size, offset);
    int first = bytes_before(MEMORY_BYTES, found, offset), rest = found - first;
    memset(buffer, 0, size);
    if (first) memcpy(buffer, journal->memory + offset, first);
    if (rest && pread(journal->descriptor, (char *)buffer + first, rest, offset + first) != rest)
        return SQLITE_IOERR_ACCESS;
    return found < size ? SQLITE_IOERR_SHORT_READ : SQLITE_OK;
}

/* Try the folder of the database, as SQLite does, and then others that a sandbox may allow. */
static int create_journal_file(const char *database) {
    char state[2 * PATH_BYTES], path[3 * PATH_BYTES];
    const char *temporary = getenv("TMPDIR");
    find_directory(database, state);
    strcat(state, "/state");
    if (!temporary) temporary = "/tmp";
    const char *places[][2] = {{database, "-"}, {state, "/"}, {temporary, "/"}};
    for (size_t each = 0; each < sizeof places / sizeof *places; each++) {
        snprintf(path, sizeof path, "%s%sjournal-XXXXXX", places[each][0], places[each][1]);
        int descriptor = mkostemp(path, O_CLOEXEC);
        if (descriptor >= 0) unlink(path);
        if (descriptor >= 0 || (errno != EACCES && errno != EROFS && errno != EPERM))
            return descriptor;
    }
    return -1;
}

/* Tell the writer why its journal has no file. With these codes SQLite undoes a half statement. */
static int fail_to_create(Journal *journal, int error) {
    block_forks();
    for (Database *db = databases; db; db = db->next)
        if (db->has_turn && !strcmp(db->path, journal->database))
            snprintf(db->reason, REASON_BYTES,
                     "A large transaction needs the permission and the room to create a file "
                     "beside %.300s, or in TMPDIR: %s.", db->path, strerror(error));
    allow_forks();
    return error == ENOSPC || error == EDQUOT ? SQLITE_FULL : SQLITE_IOERR_ACCESS;
}

static int journal_write(sqlite3_file *file, const void *data, int size, int64_t offset) {
    Journal *journal = (Journal *)file;
    int first = bytes_before(MEMORY_BYTES, size, offset), rest = size - first;
    if (first) memcpy(journal->memory + offset, data, first);
    if (rest && journal->descriptor < 0) {
        journal->descriptor = create_journal_file(journal->database);
        if (journal->descriptor < 0) return fail_to_create(journal, errno);
    }
    if (rest && pwrite(journal->descriptor, (char *)data + first, rest, offset + first) != rest)
        return SQLITE_FULL;
    if (offset + size > journal->size) journal->size = offset + size;
    return SQLITE_OK;
}

static int journal_truncate(sqlite3_file *file, int64_t size) {
    if (size < ((Journal *)file)->size) ((Journal *)file)->size = size;
    return SQLITE_OK;
}

static int journal_size(sqlite3_file *file, int64_t *size) {
    *size = ((Journal *)file)->size;
    return SQLITE_OK;
}

static int journal_control(sqlite3_file *file, int operation, void *argument) {
    return SQLITE_NOTFOUND;
}

static int journal_close(sqlite3_file *file) {
    Journal *journal = (Journal *)file;
    if (journal->descriptor >= 0) close(journal->descriptor);
    free(journal->memory);
    return SQLITE_OK;
}

static const sqlite3_io_methods journal_methods = {
    1, journal_close, journal_read, journal_write, journal_truncate, do_nothing, journal_size,
    do_nothing, do_nothing, is_never_reserved, journal_control, sector_size, no_characteristics,
};

static int open_journal(Journal *journal, const char *database) {
    *journal = (Journal){.database = database, .descriptor = -1, .memory = calloc(1, MEMORY_BYTES)};
    if (!journal->memory) return SQLITE_NOMEM;
    journal->file.methods = &journal_methods;
    return SQLITE_OK;
}

/* The VFS. */

static int open_file(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags,
                     int *result) {
    const char *database;
    file->methods = NULL;
    if (result) *result = flags;
    if (flags & SQLITE_OPEN_MAIN_DB && name && is_replicated(name))
        return open_database((Database *)file, name, flags);
    if (flags & SQLITE_OPEN_MAIN_JOURNAL && (database = known_name(name, "-journal")))
        return open_journal((Journal *)file, database);
    /* Commits to a write-ahead log would stay on this machine. */
    if (flags & SQLITE_OPEN_WAL && known_name(name, "-wal")) return SQLITE_CANTOPEN;
    int code = native->open(native, name, file, flags, result);
    if (code == SQLITE_OK || name || !known_names) return code;
    /* This is a temporary file, for example of a large sort, and the root is read-only. */
    return open_journal((Journal *)file, known_names->text);
}

static int delete_file(sqlite3_vfs *vfs, const char *name, int sync) {
    return known_name(name, "-journal") ? SQLITE_OK : native->delete(native, name, sync);
}

/* Files that an ordinary database of the same name has left behind must not be played back. */
static int access_file(sqlite3_vfs *vfs, const char *name, int flags, int *answer) {
    int code = native->access(native, name, flags, answer);
    if (*answer && (known_name(name, "-journal") || known_name(name, "-wal")))
        *answer = 0;
    return code;
}

static int register_vfs(void) {
    if (sqlite3.vfs_find("quorum")) return SQLITE_OK; /* by another copy of this library */
    if (pthread_atfork(block_forks, allow_forks, disconnect_child)) return SQLITE_NOMEM;
    load_zlib();
    native = sqlite3.vfs_find(NULL);
    replicated = *native;
    if (replicated.version > 3) replicated.version = 3;
    if (replicated.file_bytes < (int)sizeof(Database)) replicated.file_bytes = sizeof(Database);
    replicated.name = "quorum";
    replicated.open = open_file;
    replicated.delete = delete_file;
    replicated.access = access_file;
    replicated.sleep = sleep_or_wake;
    return sqlite3.vfs_register(&replicated, 1);
}

/* SQLite calls this from `load_extension`, with a table of its functions. */
int sqlite3_extension_init(void *connection, char **error, void **functions) {
    if (native) return SQLITE_OK_LOAD_PERMANENTLY;
#define FROM_TABLE(name, position) *(void **)&sqlite3.name = functions[position];
    SQLITE_FUNCTIONS(FROM_TABLE)
    int code = register_vfs();
    return code == SQLITE_OK ? SQLITE_OK_LOAD_PERMANENTLY : code;
}

/* A Python that cannot load extensions calls this, with the `dlopen` handle of its SQLite. */
int quorum_register(void *library) {
    if (native) return SQLITE_OK;
#define FROM_LIBRARY(name, position) \
    if (!(*(void **)&sqlite3.name = dlsym(library, "sqlite3_" #name))) return SQLITE_NOTFOUND;
    SQLITE_FUNCTIONS(FROM_LIBRARY)
    return register_vfs();
}
