/* The init process of a small guest that behaves like a database. Ten times a second it commits a counter to
 * /dev/vda and prints "COMMIT n". It powers off on the ACPI button.
 * Kernel arguments: FILL=MiB of incompressible memory, DEAF=1 ignores the button, BUSY=1 also writes without gaps. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <glob.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/reboot.h>
#include <sys/syscall.h>
#include <unistd.h>

static void fill(size_t mib) {
    volatile uint64_t *memory = malloc(mib << 20);
    uint64_t x = __builtin_ia32_rdtsc();
    for (size_t i = 0; i < mib << 17; i++) x ^= x << 13, x ^= x >> 7, x ^= x << 17, memory[i] = x;
}

int main(void) {
    glob_t found;
    char event[64];
    uint64_t counter = 0;
    setlinebuf(stdout);
    mount("dev", "/dev", "devtmpfs", 0, 0);
    glob("/modules/*", 0, 0, &found);
    for (size_t i = 0; i < found.gl_pathc; i++) syscall(SYS_finit_module, open(found.gl_pathv[i], O_RDONLY), "", 0);
    int disk = open("/dev/vda", O_RDWR | O_SYNC);
    if (pread(disk, &counter, sizeof counter, 0) != sizeof counter) return 1;
    printf("BOOT %lu\n", counter);
    if (getenv("FILL")) fill(atoi(getenv("FILL")));
    if (getenv("BUSY") && !fork())
        for (uint64_t n = 0;; n++)
            if (pwrite(disk, &n, sizeof n, n < 128 ? (n + 1) << 16 : 4096) < 0) return 1;
    int button = glob("/dev/input/event*", 0, 0, &found) ? -1 : open(found.gl_pathv[found.gl_pathc - 1], O_RDONLY | O_NONBLOCK);
    while (getenv("DEAF") || read(button, event, sizeof event) <= 0) {
        counter++;
        if (pwrite(disk, &counter, sizeof counter, 0) == sizeof counter) printf("COMMIT %lu\n", counter);
        usleep(100000);
    }
    puts("CLEAN");
    usleep(100000);
    reboot(RB_POWER_OFF);
}
