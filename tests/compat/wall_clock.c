// Preloaded into a node, so that it runs at the date of a recording. WALL_CLOCK_OFFSET_S is added to the wall
// clock. The offset is negative, so the monotonic clocks stay as they are, unlike in tests/aging/clock.c.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>

static long offset_s;
static int (*libc_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void load(void) {
    libc_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    const char *offset = getenv("WALL_CLOCK_OFFSET_S");
    if (offset == NULL) abort();
    offset_s = atol(offset);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (libc_clock_gettime(clock, now) != 0) return -1;
    if (clock == CLOCK_REALTIME) now->tv_sec += offset_s;
    return 0;
}
