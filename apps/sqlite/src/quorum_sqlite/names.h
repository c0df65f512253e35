/* Decides which names are those of replicated databases, and finds their servers. `names.py`
 * describes and writes the files that are read here. This is a part of `vfs.c`. */

#define SOCKET_NAME "sqlite-3.socket"
#define MARKER_START "This file stands for a replicated SQLite database"
#define POINTER_SUFFIX "-quorum"
#define DECLARED_VARIABLE "SQLITE_REPLICATED_NAMES"

enum { PATH_BYTES = 4096 };

/* Move a new descriptor above 2, as SQLite does. If a program has closed a standard stream, its
 * stray output would otherwise reach our socket, and reopening the stream would close our file. */
static int above_stderr(int descriptor) {
    if (descriptor < 0 || descriptor > STDERR_FILENO) return descriptor;
    int moved = fcntl(descriptor, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    close(descriptor);
    return moved;
}

static int open_to_read(int folder, const char *path) {
    return above_stderr(openat(folder, path, O_RDONLY | O_CLOEXEC));
}

/* Read the start of a file as a string, which is empty after an error. */
static void read_text(const char *path, char *text, size_t size) {
    int descriptor = open_to_read(AT_FDCWD, path);
    ssize_t count = descriptor < 0 ? 0 : read(descriptor, text, size - 1);
    text[count > 0 ? count : 0] = 0;
    if (descriptor >= 0) close(descriptor);
}

/* If the first line of a text is this name, return the rest of the text. */
static const char *after_line(const char *text, const char *name) {
    size_t length = strlen(name);
    return strncmp(text, name, length) || text[length] != '\n' ? NULL : text + length + 1;
}

/* Resolve symbolic links, also if the file is missing. SQLite before 3.39 leaves some of them. */
static void resolve(const char *name, char resolved[PATH_BYTES]) {
    char folder[PATH_BYTES];
    const char *last = strrchr(name, '/');
    if (realpath(name, resolved)) return;
    snprintf(folder, sizeof folder, "%.*s", last ? (int)(last - name) : 0, name);
    if (realpath(folder, resolved)) strncat(resolved, last, PATH_BYTES - 1 - strlen(resolved));
    else snprintf(resolved, PATH_BYTES, "%s", name);
}

/* Find the directory of the server of a database. Return 0 if no server has taken the name. */
static int find_directory(const char *name, char directory[PATH_BYTES]) {
    char path[2 * PATH_BYTES], pointer[2 * PATH_BYTES];
    resolve(name, directory);
    snprintf(path, sizeof path, "%s" POINTER_SUFFIX, directory);
    read_text(path, pointer, sizeof pointer);
    const char *line = after_line(pointer, directory); /* a copy has the name of its original */
    if (line) {
        snprintf(directory, PATH_BYTES, "%.*s", (int)strcspn(line, "\n"), line);
        return 1;
    }
    snprintf(path, sizeof path, "%s/state/" SOCKET_NAME, directory);
    return access(path, F_OK) == 0;
}

static int is_declared(const char *name) {
    char resolved[PATH_BYTES];
    resolve(name, resolved);
    for (const char *line = getenv(DECLARED_VARIABLE); line; line = strchr(line, '\n')) {
        line += *line == '\n';
        if (after_line(line, resolved)) return 1;
    }
    return 0;
}

/* The replicated databases that this process has opened. They stay so if their files vanish. */
typedef struct Name { struct Name *next; char text[]; } Name;
static Name *_Atomic known_names;

/* If this name is that of such a database followed by the suffix, return the database's name. */
static const char *known_name(const char *name, const char *suffix) {
    for (Name *each = name ? known_names : NULL; each; each = each->next) {
        size_t length = strlen(each->text);
        if (!strncmp(name, each->text, length) && !strcmp(name + length, suffix)) return each->text;
    }
    return NULL;
}

/* Return 0 if there is no memory. */
static int remember(const char *name) {
    if (known_name(name, "")) return 1;
    Name *new = malloc(sizeof *new + strlen(name) + 1);
    if (!new) return 0;
    strcpy(new->text, name);
    new->next = known_names;
    while (!atomic_compare_exchange_weak(&known_names, &new->next, new)) continue;
    return 1;
}

static int is_unreadable(const char *path) {
    return faccessat(AT_FDCWD, path, R_OK, AT_EACCESS) && errno == EACCES;
}

/* Return whether a name has a pointer, but this process may not read that or the marker. */
static int is_forbidden(const char *name) {
    char pointer[2 * PATH_BYTES];
    struct stat status;
    resolve(name, pointer);
    strcat(pointer, POINTER_SUFFIX);
    if (stat(pointer, &status)) return 0;
    int has_marker = !stat(name, &status) && S_ISREG(status.st_mode);
    return is_unreadable(pointer) || (has_marker && is_unreadable(name));
}

/* This must not open the file itself: closing an ordinary database would drop SQLite's locks. */
static int is_replicated(const char *name) {
    char directory[PATH_BYTES];
    return known_name(name, "") || find_directory(name, directory) || is_declared(name) ||
           is_forbidden(name);
}

/* Return 0 if the marker or directory of a replicated database was deleted or overwritten. */
static int is_intact(const char *name) {
    char start[sizeof MARKER_START];
    struct stat status;
    read_text(name, start, sizeof start);
    return !strcmp(start, MARKER_START) || (!stat(name, &status) && S_ISDIR(status.st_mode));
}
