/* The system itself; chance; time. */
#include "machine.h"

#include <errno.h>
#include <linux/futex.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <sys/random.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <unistd.h>

Machine *machine;
int me;
__thread int self = -1;
File file_of[FILES];

long raw(long number, long a, long b, long c, long d, long e, long f) {
  long result;
  register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
  __asm__ volatile("syscall" : "=a"(result) : "a"(number), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9) : "rcx", "r11", "memory");
  return result;
}

long told(long result) {
  if (result >= 0) return result;
  errno = (int)-result;
  return -1;
}

int takes_part(void) { return self >= 0; }

void switch_off(void) {
  for (int p = 0; p < machine->processes; p++)
    if (machine->process[p].alive && p != me) SYS(SYS_kill, machine->process[p].pid, SIGKILL, 0, 0, 0, 0);
}

void give_up(const char *why) {
  dprintf(2, "machine: %s, at %.6f s, in process %d\n", why, (double)machine->now / SECOND, machine->process[me].pid);
  machine->broken = 1;
  switch_off();
  SYS(SYS_exit_group, 70, 0, 0, 0, 0, 0);
  __builtin_unreachable();
}

/* Chance: splitmix64 (Steele, Lea, Flood: Fast splittable pseudorandom number generators, 2014). */
uint64_t draw(void) {
  uint64_t z = (machine->random += 0x9e3779b97f4a7c15ULL);
  z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9ULL;
  z = (z ^ (z >> 27)) * 0x94d049bb133111ebULL;
  return z ^ (z >> 31);
}

uint64_t below(uint64_t bound) { return draw() % bound; }

/* Two runs that have noted the same are the same. FNV-1a. */
void note(uint64_t what) { machine->trace = (machine->trace ^ what) * 0x100000001b3ULL; }

PUBLIC ssize_t getrandom(void *buffer, size_t size, unsigned flags) {
  if (!takes_part()) return told(SYS(SYS_getrandom, buffer, size, flags, 0, 0, 0));
  for (size_t at = 0; at < size; at++) ((uint8_t *)buffer)[at] = (uint8_t)draw();
  return (ssize_t)size;
}

PUBLIC int getentropy(void *buffer, size_t size) { return getrandom(buffer, size, 0) < 0 ? -1 : 0; }

PUBLIC long syscall(long number, ...) {
  va_list given;
  va_start(given, number);
  long a = va_arg(given, long), b = va_arg(given, long), c = va_arg(given, long), d = va_arg(given, long), e = va_arg(given, long),
       f = va_arg(given, long);
  va_end(given);
  if (takes_part() && number == SYS_futex) return told(futex((int *)a, (int)b, (int)c, (void *)d, (int *)e, (unsigned)f));
  if (takes_part() && number == SYS_getrandom) return getrandom((void *)a, (size_t)b, (unsigned)c);
  return told(raw(number, a, b, c, d, e, f));
}

uint64_t from(const struct timespec *time) { return (uint64_t)time->tv_sec * SECOND + (uint64_t)time->tv_nsec; }
static struct timespec to(uint64_t time) { return (struct timespec){(time_t)(time / SECOND), (long)(time % SECOND)}; }

/* What the clocks of this process gain in a time. */
static uint64_t gain(uint64_t span) { return (uint64_t)((__int128)span * machine->process[me].ppm / 1000000); }

/* When so much has passed by the clocks of this process. */
uint64_t after(uint64_t span) {
  long rate = 1000000 + machine->process[me].ppm;
  return machine->now + (uint64_t)(((__int128)span * 1000000 + rate - 1) / rate);
}

/* Every look at a clock takes a moment, so that nobody waits for it in vain. */
uint64_t clock_of(clockid_t clock) {
  machine->now += 50;
  uint64_t monotonic = machine->now + gain(machine->now - BEGINS);
  if (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE) return monotonic;
  const Process *process = &machine->process[me];
  return monotonic + (WALL_S + (uint64_t)process->wall_s) * SECOND + (machine->now - process->wall_set) * process->wall_gain;
}

/* From now on the wall clock of a process is so far ahead, and runs so many times as fast. */
PUBLIC void machine_wall(pid_t pid, int ahead_s, int rate) {
  int number = process_of(pid);
  if (number < 0) return;
  Process *process = &machine->process[number];
  process->wall_s = ahead_s, process->wall_set = machine->now, process->wall_gain = (uint64_t)rate - 1;
}

PUBLIC int clock_gettime(clockid_t clock, struct timespec *time) {
  if (!takes_part()) return (int)told(SYS(SYS_clock_gettime, clock, time, 0, 0, 0, 0));
  /* Computing takes no time. */
  *time = to(clock == CLOCK_THREAD_CPUTIME_ID ? 0 : clock_of(clock));
  return 0;
}

/* libfaketime reads the clock by this name. */
PUBLIC int __clock_gettime(clockid_t clock, struct timespec *time) __attribute__((alias("clock_gettime"), nonnull(2), nothrow, leaf));

PUBLIC int gettimeofday(struct timeval *restrict time, void *restrict zone) {
  if (!takes_part()) return (int)told(SYS(SYS_gettimeofday, time, zone, 0, 0, 0, 0));
  uint64_t now = clock_of(CLOCK_REALTIME);
  *time = (struct timeval){(time_t)(now / SECOND), (suseconds_t)(now % SECOND / 1000)};
  return 0;
}

PUBLIC time_t time(time_t *result) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (result) *result = now.tv_sec;
  return now.tv_sec;
}

PUBLIC int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
  if (!takes_part()) return (int)-SYS(SYS_clock_nanosleep, clock, flags, time, left, 0, 0);
  uint64_t now = clock_of(clock), until = from(time) + (flags & TIMER_ABSTIME ? 0 : now);
  sleep_until(after(until > now ? until - now : 0));
  return 0;
}

PUBLIC int nanosleep(const struct timespec *time, struct timespec *left) {
  if (!takes_part()) return (int)told(SYS(SYS_nanosleep, time, left, 0, 0, 0, 0));
  sleep_until(after(from(time)));
  return 0;
}

PUBLIC int usleep(useconds_t us) {
  struct timespec time = to(us * US);
  return nanosleep(&time, NULL);
}

PUBLIC unsigned sleep(unsigned seconds) {
  struct timespec time = to(seconds * SECOND);
  nanosleep(&time, NULL);
  return 0;
}
