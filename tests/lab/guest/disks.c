/*
 * Writes and verifies the start of each disk, bypassing the page cache.
 *
 * Writes are numbered from 1 over the life of the disk and go round a ring of blocks that starts
 * out as zeros. The highest number therefore determines the contents of every block. A block is
 * verified before it is overwritten, so a later write cannot hide a lost one. A disk that was
 * rolled back as a whole between two boots repeats write numbers, which `lab check` detects.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "devices.h"
#include "stamp.h"

enum { MAX_DISKS = 8, BATCH = 64 };

struct disk {
    char name[4];
    int fd;
    /* Write numbers: the highest at boot, the last completed, and the last printed. */
    uint64_t found, written, reported;
};

static struct disk disks[MAX_DISKS], *disks_end = disks;
static uint64_t blocks;
static uint64_t buffer[BATCH][WORDS] __attribute__((aligned(PAGE)));

static uint64_t min(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

static void stamp(uint64_t *words, const struct disk *disk, uint64_t number)
{
    uint64_t word = number ? mix(number << 8 | (uint64_t)(disk - disks)) | 1 : 0;
    words[0] = number;
    for (int i = 1; i < WORDS; i++)
        words[i] = word = next_word(word);
}

/* The number of the last write to a block; 0 if there was none. */
static uint64_t last_write(const struct disk *disk, uint64_t block)
{
    return disk->written <= block ? 0 : disk->written - (disk->written - 1 - block) % blocks;
}

static int io_failed(const struct disk *disk, ssize_t done, uint64_t count)
{
    if (done == (ssize_t)(count * PAGE))
        return 0;
    printf("CORRUPT disk=%s %s\n", disk->name, done < 0 ? strerror(errno) : "is too short");
    return 1;
}

static int read_failed(const struct disk *disk, uint64_t first, uint64_t count)
{
    return io_failed(disk, pread(disk->fd, buffer, count * PAGE, (off_t)(first * PAGE)), count);
}

static int check_failed(const struct disk *disk, uint64_t first, uint64_t count)
{
    uint64_t expected[WORDS];
    if (read_failed(disk, first, count))
        return 1;
    for (uint64_t i = 0; i < count; i++) {
        stamp(expected, disk, last_write(disk, first + i));
        if (memcmp(buffer[i], expected, PAGE)) {
            printf("CORRUPT disk=%s block=%" PRIu64 " expected=%" PRIu64 " found=%" PRIu64 "\n",
                   disk->name, first + i, expected[0], buffer[i][0]);
            return 1;
        }
    }
    return 0;
}

static uint64_t highest_write(const struct disk *disk)
{
    uint64_t highest = 0;
    for (uint64_t first = 0; first < blocks; first += BATCH) {
        uint64_t count = min(BATCH, blocks - first);
        if (read_failed(disk, first, count))
            exit(1);
        for (uint64_t i = 0; i < count; i++)
            if (buffer[i][0] > highest)
                highest = buffer[i][0];
    }
    return highest;
}

/* Dependencies differ between kernels, so modules that fail are tried again after the others. */
static void load_modules(void)
{
    glob_t modules;
    for (int progress = 1; progress && !glob("/modules/*.ko", 0, NULL, &modules);) {
        progress = 0;
        for (char **path = modules.gl_pathv; *path; path++) {
            int fd = open(*path, O_RDONLY);
            if (!syscall(SYS_finit_module, fd, "", 0) && !unlink(*path))
                progress = 1;
            close(fd);
        }
        globfree(&modules);
    }
}

void disks_open(uint64_t count, uint64_t kib)
{
    blocks = kib / 4;
    if (count > MAX_DISKS || !blocks) {
        printf("FAILED at most %d disks of at least 4 KiB are supported\n", MAX_DISKS);
        exit(1);
    }
    if (count)
        load_modules();
    for (uint64_t i = 0; i < count; i++) {
        struct disk *disk = disks_end++;
        char path[16];
        snprintf(disk->name, sizeof disk->name, "vd%c", (int)('a' + i));
        snprintf(path, sizeof path, "/dev/%s", disk->name);
        disk->fd = open(path, O_RDWR | O_DIRECT);
        if (disk->fd < 0) {
            printf("FAILED to open %s: %s\n", path, strerror(errno));
            exit(1);
        }
        disk->found = disk->written = disk->reported = highest_write(disk);
    }
}

uint64_t disks_write(uint64_t count)
{
    uint64_t faults = 0;
    for (struct disk *disk = disks; disk < disks_end; disk++) {
        for (uint64_t end = disk->written + count; disk->written < end;) {
            uint64_t first = disk->written % blocks;
            uint64_t batch = min(min(BATCH, end - disk->written), blocks - first);
            faults += check_failed(disk, first, batch);
            for (uint64_t i = 0; i < batch; i++)
                stamp(buffer[i], disk, ++disk->written);
            ssize_t done = pwrite(disk->fd, buffer, batch * PAGE, (off_t)(first * PAGE));
            faults += io_failed(disk, done, batch);
        }
    }
    return faults;
}

uint64_t disks_check(void)
{
    uint64_t faults = 0;
    for (const struct disk *disk = disks; disk < disks_end; disk++)
        for (uint64_t first = 0; first < blocks; first += BATCH)
            faults += check_failed(disk, first, min(BATCH, blocks - first));
    return faults;
}

void disks_report(uint64_t boot_id)
{
    for (struct disk *disk = disks; disk < disks_end; disk++) {
        if (disk->reported != disk->written)
            printf("DISK %016" PRIx64 " %s found=%" PRIu64 " written=%" PRIu64 "\n", boot_id,
                   disk->name, disk->found, disk->written);
        disk->reported = disk->written;
    }
}
