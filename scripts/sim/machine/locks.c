/* Semaphores and condition variables, which Python's threads wait on. The C library would wait in the kernel, and so stop
   the whole simulation. Mutexes need no replacement, because Python holds none across a switch of threads. */
#include "machine.h"

#include <dlfcn.h>
#include <errno.h>
#include <semaphore.h>

/* The bit with which glibc marks a condition variable that uses the monotonic clock. */
#define COND_MONOTONIC 2
/* The C library's function. Without a version, the lookup can return an obsolete one for a condition variable. */
#define REAL(name) ({ \
    static __typeof__(name) *real; \
    if (!real) real = dlvsym(RTLD_NEXT, #name, "GLIBC_2.3.2") ?: dlsym(RTLD_NEXT, #name); \
    real; \
  })

/* The threads of this process that wait here. Most signals find none. */
static int waiters;

static uint64_t deadline(clockid_t clock, const struct timespec *time) {
  uint64_t now = clock_of(clock);
  return after(from(time) > now ? from(time) - now : 0);
}

static int wait_on(void *object, uint64_t until) {
  waiters++;
  int cause = block((uint64_t)object, 0, until);
  waiters--;
  return cause;
}

static void notify(void *object, int count) {
  if (takes_part() && waiters) wake(me, (uint64_t)object, count);
}

static int acquire(sem_t *semaphore, uint64_t until) {
  while (sem_trywait(semaphore)) {
    if (machine->now >= until) return (int)told(-ETIMEDOUT);
    if (wait_on(semaphore, until) == SIGNAL) return (int)told(-EINTR);
  }
  return 0;
}

PUBLIC int sem_wait(sem_t *semaphore) { return takes_part() ? acquire(semaphore, NEVER) : REAL(sem_wait)(semaphore); }

PUBLIC int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *time) {
  return takes_part() ? acquire(semaphore, deadline(clock, time)) : REAL(sem_clockwait)(semaphore, clock, time);
}

PUBLIC int sem_timedwait(sem_t *semaphore, const struct timespec *time) { return sem_clockwait(semaphore, CLOCK_REALTIME, time); }

PUBLIC int sem_post(sem_t *semaphore) {
  notify(semaphore, 1);
  return REAL(sem_post)(semaphore);
}

static int await_condition(pthread_cond_t *condition, pthread_mutex_t *mutex, uint64_t until) {
  pthread_mutex_unlock(mutex);
  int cause = wait_on(condition, until);
  pthread_mutex_lock(mutex);
  return cause == TIME ? ETIMEDOUT : 0;
}

PUBLIC int pthread_cond_wait(pthread_cond_t *condition, pthread_mutex_t *mutex) {
  return takes_part() ? await_condition(condition, mutex, NEVER) : REAL(pthread_cond_wait)(condition, mutex);
}

PUBLIC int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *time) {
  if (!takes_part()) return REAL(pthread_cond_timedwait)(condition, mutex, time);
  clockid_t clock = condition->__data.__wrefs & COND_MONOTONIC ? CLOCK_MONOTONIC : CLOCK_REALTIME;
  return await_condition(condition, mutex, deadline(clock, time));
}

PUBLIC int pthread_cond_signal(pthread_cond_t *condition) {
  notify(condition, 1);
  return REAL(pthread_cond_signal)(condition);
}

PUBLIC int pthread_cond_broadcast(pthread_cond_t *condition) {
  notify(condition, THREADS);
  return REAL(pthread_cond_broadcast)(condition);
}
