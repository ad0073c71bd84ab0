// Slows the request thread of a node by sleeping, so that a small load overloads it on a mostly idle machine.
//
// SLOWDOWN_FILE names a file with a `struct shared`, whose settings may change while the node runs. A request thread
// is one that calls epoll_wait and is not named "consensus", so the consensus and disk threads keep their speed.
// The thread sleeps only at socket calls, where it holds no lock that those threads need.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#define MS 1000000LL
// Shorter sleeps would cost more CPU time than the work that they model.
#define SLEEP_MIN_NS (2 * MS)
// On a busy machine a sleep ends late. Later sleeps are shortened by up to this much, which keeps the capacity steady.
#define CREDIT_MAX_NS (20 * MS)

struct shared {
  // The thread sleeps for this multiple of its CPU time.
  uint32_t cpu_factor;
  // The thread sleeps for this long after it has read the start of a POST.
  uint32_t post_ms;
  // The total that the request threads have worked and slept.
  int64_t busy_ns;
};

static volatile struct shared *shared;
static __thread enum { UNKNOWN, REQUESTS, OTHER } role;
static __thread int64_t charged_cpu_ns, debt_ns;

#define NEXT(name) \
  static __typeof__(name) *next; \
  if (!next) next = dlsym(RTLD_NEXT, #name)

__attribute__((constructor)) static void map_shared(void) {
  const char *path = getenv("SLOWDOWN_FILE");
  int file = path ? open(path, O_RDWR) : -1;
  shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (shared == MAP_FAILED) {
    perror("cannot map SLOWDOWN_FILE");
    _exit(1);
  }
  close(file);
}

static int64_t now_ns(clockid_t clock) {
  struct timespec time;
  clock_gettime(clock, &time);
  return time.tv_sec * 1000 * MS + time.tv_nsec;
}

// Sleeps for the CPU time since the previous call, plus `extra_ns`. Returns the time slept.
static int64_t charge(int64_t extra_ns) {
  if (role != REQUESTS) return 0;
  int64_t cpu_ns = now_ns(CLOCK_THREAD_CPUTIME_ID);
  __atomic_fetch_add(&shared->busy_ns, cpu_ns - charged_cpu_ns, __ATOMIC_RELAXED);
  debt_ns += (cpu_ns - charged_cpu_ns) * shared->cpu_factor + extra_ns;
  charged_cpu_ns = cpu_ns;
  if (debt_ns < SLEEP_MIN_NS) return 0;

  int saved_errno = errno;
  int64_t began_ns = now_ns(CLOCK_MONOTONIC);
  nanosleep(&(struct timespec){debt_ns / (1000 * MS), debt_ns % (1000 * MS)}, NULL);
  int64_t slept_ns = now_ns(CLOCK_MONOTONIC) - began_ns;
  __atomic_fetch_add(&shared->busy_ns, slept_ns, __ATOMIC_RELAXED);
  debt_ns = debt_ns - slept_ns < -CREDIT_MAX_NS ? -CREDIT_MAX_NS : debt_ns - slept_ns;
  charged_cpu_ns = now_ns(CLOCK_THREAD_CPUTIME_ID);
  errno = saved_errno;
  return slept_ns;
}

int epoll_wait(int poll, struct epoll_event *events, int count, int timeout_ms) {
  NEXT(epoll_wait);
  if (role == UNKNOWN) {
    char name[16] = "";
    pthread_getname_np(pthread_self(), name, sizeof name);
    role = strcmp(name, "consensus") ? REQUESTS : OTHER;
    charged_cpu_ns = now_ns(CLOCK_THREAD_CPUTIME_ID);
  }
  int slept_ms = charge(0) / MS;
  if (timeout_ms > 0) timeout_ms = timeout_ms > slept_ms ? timeout_ms - slept_ms : 0;
  int ready = next(poll, events, count, timeout_ms);
  // Going idle and waking up are not work. Charging them would make a node slower at a low load than at a high one.
  if (role == REQUESTS && timeout_ms) charged_cpu_ns = now_ns(CLOCK_THREAD_CPUTIME_ID);
  return ready;
}

ssize_t recv(int socket, void *buffer, size_t size, int flags) {
  NEXT(recv);
  ssize_t received = next(socket, buffer, size, flags);
  bool is_post = received >= 5 && !(flags & MSG_PEEK) && !memcmp(buffer, "POST ", 5);
  charge(is_post ? shared->post_ms * MS : 0);
  return received;
}

ssize_t send(int socket, const void *buffer, size_t size, int flags) {
  NEXT(send);
  charge(0);
  return next(socket, buffer, size, flags);
}

ssize_t writev(int file, const struct iovec *buffers, int count) {
  NEXT(writev);
  charge(0);
  return next(file, buffers, count);
}

int accept4(int listener, __SOCKADDR_ARG address, socklen_t *size, int flags) {
  NEXT(accept4);
  charge(0);
  return next(listener, address, size, flags);
}
