/* The parts of sqlite3.h and sqlite3ext.h that vfs.c uses, so that a build needs no headers of
 * SQLite. They belong to SQLite's stable binary interface. */

#include <stdint.h>

enum {
    SQLITE_OK = 0,
    SQLITE_PERM = 3,
    SQLITE_BUSY = 5,
    SQLITE_NOMEM = 7,
    SQLITE_NOTFOUND = 12,
    SQLITE_FULL = 13,
    SQLITE_CANTOPEN = 14,
    SQLITE_OK_LOAD_PERMANENTLY = 256,
    SQLITE_IOERR_SHORT_READ = 522,
    SQLITE_IOERR_FSYNC = 1034, /* only for a commit whose outcome is unknown */
    SQLITE_IOERR_ACCESS = 3338,

    SQLITE_LOCK_NONE = 0,
    SQLITE_LOCK_SHARED = 1,

    SQLITE_OPEN_READONLY = 0x1,
    SQLITE_OPEN_MAIN_DB = 0x100,
    SQLITE_OPEN_MAIN_JOURNAL = 0x800,
    SQLITE_OPEN_WAL = 0x80000,

    SQLITE_FCNTL_PRAGMA = 14,
    SQLITE_FCNTL_BUSYHANDLER = 15,
    SQLITE_FCNTL_SYNC = 21,
    SQLITE_FCNTL_COMMIT_PHASETWO = 22,
    SQLITE_FCNTL_PDB = 30,
};

typedef struct { const struct sqlite3_io_methods *methods; } sqlite3_file;

typedef struct sqlite3_io_methods {
    int version;
    int (*close)(sqlite3_file *);
    int (*read)(sqlite3_file *, void *, int, int64_t);
    int (*write)(sqlite3_file *, const void *, int, int64_t);
    int (*truncate)(sqlite3_file *, int64_t);
    int (*sync)(sqlite3_file *, int);
    int (*size)(sqlite3_file *, int64_t *);
    int (*lock)(sqlite3_file *, int);
    int (*unlock)(sqlite3_file *, int);
    int (*is_reserved)(sqlite3_file *, int *);
    int (*control)(sqlite3_file *, int, void *);
    int (*sector_size)(sqlite3_file *);
    int (*characteristics)(sqlite3_file *);
    void *of_later_versions[6];
} sqlite3_io_methods;

typedef struct sqlite3_vfs {
    int version, file_bytes, path_bytes;
    struct sqlite3_vfs *next;
    const char *name;
    void *data;
    int (*open)(struct sqlite3_vfs *, const char *, sqlite3_file *, int, int *);
    int (*delete)(struct sqlite3_vfs *, const char *, int);
    int (*access)(struct sqlite3_vfs *, const char *, int, int *);
    void *from_full_pathname_to_randomness[6];
    int (*sleep)(struct sqlite3_vfs *, int);
    void *from_current_time_to_next_system_call[6];
} sqlite3_vfs;

static struct {
    char *(*mprintf)(const char *, ...);
    sqlite3_vfs *(*vfs_find)(const char *);
    int (*vfs_register)(sqlite3_vfs *, int);
    void *(*next_stmt)(void *, void *);
    int (*stmt_busy)(void *);
    int (*stmt_readonly)(void *);
    int (*uri_boolean)(const char *, const char *, int);
} sqlite3;

/* Each of these functions, with its position in `sqlite3_api_routines`. */
#define SQLITE_FUNCTIONS(EACH) \
    EACH(mprintf, 69)          \
    EACH(vfs_find, 141)        \
    EACH(vfs_register, 142)    \
    EACH(next_stmt, 152)       \
    EACH(stmt_busy, 184)       \
    EACH(stmt_readonly, 185)   \
    EACH(uri_boolean, 187)
