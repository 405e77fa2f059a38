// A preloaded library that stops a process at a chosen sync. See docs/internals/lab.md.
//
// The file $TRIPWIRE holds "N PART". Each fsync, fdatasync and syncfs of a path that contains PART is added to
// $TRIPWIRE.log. The Nth is written to $TRIPWIRE.hit, and every sync waits while that file exists.
// A sync that does not go through the C library is not seen.
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

// With TRIPWIRE_ALONE, the programs that the process runs do not load this library.
__attribute__((constructor)) static void load(void) {
    if (getenv("TRIPWIRE_ALONE")) unsetenv("LD_PRELOAD");
}

// Appends a line, and returns the file's new length.
static long append(const char *wire, const char *suffix, const char *text) {
    char name[PATH_MAX];
    snprintf(name, sizeof name, "%s.%s", wire, suffix);
    int file = open(name, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666);
    dprintf(file, "%s\n", text);
    long length = lseek(file, 0, SEEK_CUR);
    close(file);
    return length;
}

static void pass(int file) {
    char part[256], name[PATH_MAX], path[PATH_MAX] = "";
    long wanted;
    const char *wire = getenv("TRIPWIRE");
    FILE *order = wire ? fopen(wire, "re") : NULL;
    if (!order) return;
    int fields = fscanf(order, "%ld %255s", &wanted, part);
    fclose(order);
    snprintf(name, sizeof name, "/proc/self/fd/%d", file);
    if (fields != 2 || readlink(name, path, sizeof path - 1) < 0 || !strncmp(path, "/run/", 5)) return;
    if (strstr(path, part)) {
        append(wire, "log", path);
        // Each sync adds one byte, so the length counts them across processes.
        if (append(wire, "count", "") == wanted) append(wire, "hit", path);
    }
    snprintf(name, sizeof name, "%s.hit", wire);
    while (!access(name, F_OK)) usleep(100000);
}

static int sync_with(long call, int file) {
    pass(file);
    return syscall(call, file);
}

int fsync(int file) { return sync_with(SYS_fsync, file); }
int fdatasync(int file) { return sync_with(SYS_fdatasync, file); }
int syncfs(int file) { return sync_with(SYS_syncfs, file); }
