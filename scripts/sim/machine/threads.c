/* One thread at a time runs. */
#include "machine.h"

#include <dlfcn.h>
#include <errno.h>
#include <linux/futex.h>
#include <signal.h>
#include <stdio.h>
#include <sys/syscall.h>

/* What a wait is for, if not for a word in memory. */
#define END_OF_THREAD (1ULL << 61)
/* As often as the system asks a thread for what it leaves behind. */
#define ROUNDS 4L
/* One time in so many, whoever could go on lets others go first. */
#define PASSES_ONE_IN 8

/* A thread that has polled this often without waiting may be spinning until another thread has run. */
#define BUSY_POLLS_MAX 100

static pthread_key_t at_end;
static int busy_polls, is_deferring;
static const uint64_t CHILD_SIGNAL = 1ULL << (SIGCHLD - 1);

static int may_run(const Thread *thread) {
  return thread->state == READY && (thread->is_wire || !machine->process[thread->process].stands_still);
}

static int next_thread(void) {
  for (;;) {
    uint64_t first = NEVER;
    int count = 0;
    for (int t = 0; t < machine->threads; t++) {
      Thread *thread = &machine->thread[t];
      if (thread->state == BLOCKED && thread->until <= machine->now) thread->state = READY, thread->woken = TIME;
      if (may_run(thread)) count++;
      else if (thread->state == BLOCKED && thread->until < first) first = thread->until;
    }
    if (count) {
      int chosen = (int)below((uint64_t)count);
      for (int t = 0;; t++)
        if (may_run(&machine->thread[t]) && chosen-- == 0) return t;
    }
    if (first == NEVER) give_up("everybody waits for ever");
    machine->now = first;
  }
}

static void draw_next(void) {
  machine->steps++;
  machine->now += 200 + below(2 * US);
  int next = next_thread();
  note((uint64_t)next ^ machine->now << 12);
  machine->thread[next].state = RUNNING;
  machine->runs = next;
}

static void give_turn(void) {
  int *go = &machine->process[machine->thread[machine->runs].process].go;
  __atomic_store_n(go, 1, __ATOMIC_RELEASE);
  SYS(SYS_futex, go, FUTEX_WAKE, 1, NULL, 0, 0);
}

void wait_for_turn(void) {
  int *go = &machine->process[me].go;
  while (!__atomic_load_n(go, __ATOMIC_ACQUIRE)) SYS(SYS_futex, go, FUTEX_WAIT, 0, NULL, 0, 0);
  *go = 0;
  if (machine->leaving) see_off();
}

/* The kernel sends SIGCHLD while another process runs. Its handler would use the machine out of turn, so the signal is blocked
   until a thread of this process continues. */
static void defer_child_signal(void) {
  uint64_t before;
  if (!has_children || is_deferring) return;
  SYS(SYS_rt_sigprocmask, SIG_BLOCK, &CHILD_SIGNAL, &before, sizeof before, 0, 0);
  is_deferring = !(before & CHILD_SIGNAL);
}

static void take_child_signal(void) {
  if (!is_deferring) return;
  is_deferring = 0;
  SYS(SYS_rt_sigprocmask, SIG_UNBLOCK, &CHILD_SIGNAL, NULL, sizeof CHILD_SIGNAL, 0, 0);
}

/* Lets another thread run, which may be this one again. */
void pass(void) {
  busy_polls = 0;
  draw_next();
  while (machine->runs != self) {
    if (machine->thread[machine->runs].process == me) go_over(machine->runs), send_home();
    else defer_child_signal(), give_turn(), wait_for_turn();
  }
  take_child_signal();
  if (machine->process[me].signals && machine->process[me].first == self) take_signals();
}

/* The same, from a process that has no thread any more. */
void pass_for_good(void) {
  draw_next();
  give_turn();
}

void perhaps_pass(void) {
  if (below(PASSES_ONE_IN)) return;
  machine->thread[self].state = READY;
  pass();
}

void count_poll(void) {
  if (++busy_polls > BUSY_POLLS_MAX) sched_yield();
}

/* Waits for a word, for descriptors, or for nothing but time. Says what woke it. */
int block(uint64_t address, int polls, uint64_t until) {
  Thread *thread = &machine->thread[self];
  thread->address = address, thread->polls = polls, thread->until = until;
  thread->state = BLOCKED;
  pass();
  thread->address = 0, thread->polls = 0;
  return thread->woken;
}

void sleep_until(uint64_t until) {
  while (machine->now < until) block(0, 0, until);
}

int wake(int process, uint64_t address, int count) {
  int woken = 0;
  for (int t = 0; t < machine->threads && woken < count; t++) {
    Thread *thread = &machine->thread[t];
    if (thread->state == BLOCKED && thread->address == address && (process == ANY || thread->process == process))
      thread->state = READY, thread->woken = EVENT, woken++;
  }
  return woken;
}

/* Descriptors of a process may be ready at that time. */
void touch_at(int process, int set, uint64_t time) {
  for (int t = 0; t < machine->threads; t++) {
    Thread *thread = &machine->thread[t];
    if (thread->state == BLOCKED && thread->polls && (process == ANY || thread->process == process) &&
        (set == ANY || thread->polls == ANY || thread->polls == set) && thread->until > time)
      thread->until = time;
  }
}

void touch(int process, int set) { touch_at(process, set, machine->now); }

int new_thread(int process, int state) {
  int t = 0;
  while (t < machine->threads && machine->thread[t].state != FREE) t++;
  if (t == THREADS) give_up("there are too many threads");
  if (t == machine->threads) machine->threads++;
  machine->thread[t] = (Thread){.process = process, .state = state, .until = NEVER};
  return t;
}

typedef struct {
  void *(*run)(void *);
  void *argument;
  int thread;
} Begin;

static void *begin(void *given) {
  Begin begin = *(Begin *)given;
  self = begin.thread;
  pthread_setspecific(at_end, (void *)ROUNDS);
  lend();
  take_child_signal();
  return begin.run(begin.argument);
}

/* A thread takes apart what it leaves behind, and this comes last. */
static void end(void *rounds_left) {
  if ((long)rounds_left > 1) {
    pthread_setspecific(at_end, (void *)((long)rounds_left - 1));
    return;
  }
  Thread *thread = &machine->thread[self];
  thread->state = thread->is_detached ? FREE : DEAD;
  wake(me, END_OF_THREAD | (uint64_t)self, THREADS);
  draw_next();
  go_home();
  self = -1;
}

void prepare_threads(void) { pthread_key_create(&at_end, end); }

int start_thread(pthread_t *handle, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
  static int (*real)(pthread_t *, const pthread_attr_t *, void *(*)(void *), void *);
  if (!real) real = dlsym(RTLD_NEXT, "pthread_create");
  if (!takes_part()) return real(handle, attributes, run, argument);

  int t = new_thread(me, READY), detached = 0;
  if (attributes) pthread_attr_getdetachstate(attributes, &detached);
  machine->thread[t].is_detached = detached == PTHREAD_CREATE_DETACHED;
  int error = real(handle, attributes, begin, &(Begin){run, argument, t});
  if (error) {
    machine->thread[t].state = FREE;
    return error;
  }
  await_lent();
  machine->thread[t].handle = *handle;
  return 0;
}

PUBLIC int pthread_create(pthread_t *handle, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
  return start_thread(handle, attributes, run, argument);
}

int thread_of(pthread_t handle) {
  for (int t = 0; t < machine->threads; t++)
    if (machine->thread[t].process == me && machine->thread[t].state != FREE && machine->thread[t].handle == handle) return t;
  return -1;
}

PUBLIC int pthread_join(pthread_t handle, void **result) {
  static int (*real)(pthread_t, void **);
  if (!real) real = dlsym(RTLD_NEXT, "pthread_join");
  int t = takes_part() ? thread_of(handle) : -1;
  while (t >= 0 && machine->thread[t].state != DEAD) block(END_OF_THREAD | (uint64_t)t, 0, NEVER);
  int error = real(handle, result);
  if (t >= 0) machine->thread[t].state = FREE;
  return error;
}

PUBLIC int pthread_detach(pthread_t handle) {
  static int (*real)(pthread_t);
  if (!real) real = dlsym(RTLD_NEXT, "pthread_detach");
  int t = takes_part() ? thread_of(handle) : -1;
  if (t >= 0 && machine->thread[t].state == DEAD) machine->thread[t].state = FREE;
  else if (t >= 0) machine->thread[t].is_detached = 1;
  return real(handle);
}

/* The kernel has one name for all fibers of a process. These two serve only a thread's own name. */
static __thread char own_name[16];

PUBLIC int pthread_setname_np(pthread_t handle, const char *name) {
  if (handle == pthread_self()) snprintf(own_name, sizeof own_name, "%s", name);
  return 0;
}

PUBLIC int pthread_getname_np(pthread_t handle, char *name, size_t size) {
  snprintf(name, size, "%s", handle == pthread_self() ? own_name : "");
  return 0;
}

PUBLIC int sched_yield(void) {
  if (!takes_part()) return (int)told(SYS(SYS_sched_yield, 0, 0, 0, 0, 0, 0));
  machine->thread[self].state = READY;
  pass();
  return 0;
}

/* Words in memory that threads wait for. */
long futex(int *word, int operation, int value, const struct timespec *time, int *other, unsigned bits) {
  int command = operation & FUTEX_CMD_MASK;
  if (command == FUTEX_WAIT || command == FUTEX_WAIT_BITSET) {
    if (__atomic_load_n(word, __ATOMIC_SEQ_CST) != value) return -EAGAIN;
    uint64_t until = NEVER;
    if (time && command == FUTEX_WAIT) until = after(from(time));
    else if (time) {
      uint64_t now = clock_of(operation & FUTEX_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC);
      until = after(from(time) > now ? from(time) - now : 0);
    }
    int by = block((uint64_t)word, 0, until);
    return by == EVENT ? 0 : by == TIME ? -ETIMEDOUT : -EINTR;
  }
  if (command == FUTEX_WAKE || command == FUTEX_WAKE_BITSET) {
    int woken = wake(me, (uint64_t)word, value);
    if (woken) perhaps_pass();
    return woken;
  }
  return SYS(SYS_futex, word, operation, value, time, other, bits);
}
