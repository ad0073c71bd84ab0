// Preloaded into a node, so that a test can move all its clocks ahead. The file named by CLOCK_OFFSET_FILE
// holds the offset in seconds. libfaketime cannot do this, because it misses the deadlines that Rust passes
// to futex(2).
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// A thread that waits for a deadline looks at the clock this often.
#define POLL_NS 20000000

static _Atomic int64_t *offset_s;
static int (*libc_clock_gettime)(clockid_t, struct timespec *);
static long (*libc_syscall)(long, ...);

__attribute__((constructor)) static void load(void) {
    libc_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    libc_syscall = dlsym(RTLD_NEXT, "syscall");
    const char *path = getenv("CLOCK_OFFSET_FILE");
    if (path == NULL) abort();
    int file = open(path, O_RDONLY);
    offset_s = mmap(NULL, sizeof *offset_s, PROT_READ, MAP_SHARED, file, 0);
    if (offset_s == MAP_FAILED) abort();
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (libc_clock_gettime(clock, now) != 0) return -1;
    now->tv_sec += atomic_load(offset_s);
    return 0;
}

// Waits for part of the time. Callers must expect a spurious wake-up, so they wait again.
static long wait_until(long address, long operation, long expected, const struct timespec *deadline) {
    struct timespec now;
    clock_gettime(operation & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC, &now);
    double left_ns = (double)(deadline->tv_sec - now.tv_sec) * 1e9 + (double)(deadline->tv_nsec - now.tv_nsec);
    if (left_ns <= 0) {
        errno = ETIMEDOUT;
        return -1;
    }
    struct timespec part = {.tv_nsec = left_ns < POLL_NS ? (long)left_ns : POLL_NS};
    libc_syscall(SYS_futex, address, FUTEX_WAIT | (operation & FUTEX_PRIVATE_FLAG), expected, &part);
    errno = EINTR;
    return -1;
}

long syscall(long number, ...) {
    long arg[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) arg[i] = va_arg(list, long);
    va_end(list);
    if (number == SYS_futex && ((int)arg[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && arg[3] != 0) {
        return wait_until(arg[0], arg[1], arg[2], (const struct timespec *)arg[3]);
    }
    return libc_syscall(number, arg[0], arg[1], arg[2], arg[3], arg[4], arg[5]);
}
