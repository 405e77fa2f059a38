/* The init process of a small guest that behaves like a database. Ten times a second it commits a counter to
 * /dev/vda and prints "COMMIT n". It powers off on the ACPI button.
 * Kernel arguments: FILL=MiB of incompressible memory, DEAF=1 ignores the button, BUSY=1 also writes without gaps.
 * CACHE=1 reads the disk into the page cache. MODULES=a parameter for its kernel modules.
 * With ADDR=an address in a /24, whose first is the gateway, it echoes on TCP port 7. Receiving "!" makes it wipe its
 * counter. With NEEDS=an address, it serves only if that echoes at once. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <glob.h>
#include <net/if.h>
#include <net/route.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/mount.h>
#include <sys/reboot.h>
#include <sys/syscall.h>
#include <unistd.h>

static void fill(size_t mib) {
    volatile uint64_t *memory = malloc(mib << 20);
    uint64_t x = __builtin_ia32_rdtsc();
    for (size_t i = 0; i < mib << 17; i++) x ^= x << 13, x ^= x >> 7, x ^= x << 17, memory[i] = x;
}

static volatile sig_atomic_t wiped;
static void wipe(int signal) { wiped = signal; }

static struct sockaddr port_7(in_addr_t address) {
    union { struct sockaddr_in in; struct sockaddr any; } port = {{AF_INET, htons(7), {address}, {0}}};
    return port.any;
}

static void serve(in_addr_t address) {
    int listener = socket(AF_INET, SOCK_STREAM, 0), client;
    struct sockaddr own = port_7(address), needed = port_7(inet_addr(getenv("NEEDS") ?: ""));
    struct sockaddr gateway = port_7((address & htonl(~255u)) | htonl(1));
    ioctl(listener, SIOCSIFADDR, &(struct ifreq){.ifr_name = "eth0", .ifr_addr = own});
    ioctl(listener, SIOCSIFNETMASK, &(struct ifreq){.ifr_name = "eth0", .ifr_addr = port_7(htonl(~255u))});
    ioctl(listener, SIOCSIFFLAGS, &(struct ifreq){.ifr_name = "eth0", .ifr_flags = IFF_UP});
    ioctl(listener, SIOCADDRT, &(struct rtentry){.rt_dst = port_7(0), .rt_gateway = gateway, .rt_flags = RTF_UP | RTF_GATEWAY});
    if (getenv("NEEDS") && connect(socket(AF_INET, SOCK_STREAM, 0), &needed, sizeof needed)) exit(1);
    if (bind(listener, &own, sizeof own) || listen(listener, 8)) exit(1);
    signal(SIGCHLD, SIG_IGN);
    while (client = accept(listener, 0, 0), fork()) close(client);
    char data[4096];
    for (ssize_t n; (n = read(client, data, sizeof data)) > 0; send(client, data, n, 0))
        if (*data == '!') kill(1, SIGUSR1);
    exit(0);
}

int main(void) {
    glob_t found;
    char event[64];
    uint64_t counter = 0;
    setlinebuf(stdout);
    mount("dev", "/dev", "devtmpfs", 0, 0);
    glob("/modules/*", 0, 0, &found);
    for (size_t i = 0; i < found.gl_pathc; i++) syscall(SYS_finit_module, open(found.gl_pathv[i], O_RDONLY), getenv("MODULES") ?: "", 0);
    int disk = open("/dev/vda", O_RDWR | O_SYNC);
    if (pread(disk, &counter, sizeof counter, 0) != sizeof counter) return 1;
    printf("BOOT %lu\n", counter);
    signal(SIGUSR1, wipe);
    if (getenv("ADDR") && !fork()) serve(inet_addr(getenv("ADDR")));
    static char block[1 << 16];
    while (getenv("CACHE") && read(disk, block, sizeof block) > 0) continue;
    if (getenv("FILL")) fill(atoi(getenv("FILL")));
    if (getenv("BUSY") && !fork())
        for (uint64_t n = 0;; n++)
            if (pwrite(disk, &n, sizeof n, n < 128 ? (n + 1) << 16 : 4096) < 0) return 1;
    int button = glob("/dev/input/event*", 0, 0, &found) ? -1 : open(found.gl_pathv[found.gl_pathc - 1], O_RDONLY | O_NONBLOCK);
    while (getenv("DEAF") || read(button, event, sizeof event) <= 0) {
        counter = wiped ? 0 : counter + 1;
        if (pwrite(disk, &counter, sizeof counter, 0) == sizeof counter) printf("COMMIT %lu\n", counter);
        usleep(100000);
    }
    puts("CLEAN");
    usleep(100000);
    reboot(RB_POWER_OFF);
}
