/* The threads of a process take turns on one thread of the system, the first: to go over from one to another takes no call to the
   system then. Each has its own thread of the system all the same, which begins it, rests meanwhile, and ends it. What the system
   keeps for a thread, they share: its id and name, and which signals it takes. */
#include "machine.h"

#include <asm/hwcap2.h>
#include <asm/prctl.h>
#include <linux/futex.h>
#include <signal.h>
#include <sys/auxv.h>
#include <sys/syscall.h>

/* rbx, rbp and r12 to r15: what a function has to keep. */
#define KEPT_REGISTERS 6
#define RESTING_WORDS 128

typedef struct {
  void *stack;  /* where it goes on */
  void *locals; /* its thread-local storage */
  long id;      /* of its thread of the system */
  int is_lent;
  _Alignas(16) void *resting[RESTING_WORDS]; /* the stack of its thread of the system, while its own is lent */
} Fiber;

static __thread Fiber own;
static Fiber *fiber_of[THREADS], *ended;
static int lent; /* how many were, so far */
static int may_write_base;

/* Leaves one stack, and goes on where another was left. */
void swap_stacks(void **from, void *to);
__asm__(".text\n"
        "swap_stacks:\n"
        "  push %rbx; push %rbp; push %r12; push %r13; push %r14; push %r15\n"
        "  mov %rsp, (%rdi); mov %rsi, %rsp\n"
        "  pop %r15; pop %r14; pop %r13; pop %r12; pop %rbp; pop %rbx\n"
        "  ret\n");

static void set_and_wake(int *word, int value) {
  __atomic_store_n(word, value, __ATOMIC_RELEASE);
  SYS(SYS_futex, word, FUTEX_WAKE_PRIVATE, 1, NULL, 0, 0);
}

static void wait_while(int *word, int value) {
  while (__atomic_load_n(word, __ATOMIC_ACQUIRE) == value) SYS(SYS_futex, word, FUTEX_WAIT_PRIVATE, value, NULL, 0, 0);
}

void become_fiber(void) {
  may_write_base = (getauxval(AT_HWCAP2) & HWCAP2_FSGSBASE) != 0;
  own.locals = (void *)pthread_self();
  fiber_of[self] = &own;
}

static void rest(void) {
  set_and_wake(&lent, lent + 1);
  wait_while(&own.is_lent, 1);
  void *left;
  swap_stacks(&left, own.stack);
}

/* A new thread waits here until it is gone over to. */
void lend(void) {
  /* The handler of a signal would use thread-local storage that is in use elsewhere. */
  uint64_t all = UINT64_MAX;
  SYS(SYS_rt_sigprocmask, SIG_BLOCK, &all, NULL, sizeof all, 0, 0);
  become_fiber();
  own.id = SYS(SYS_gettid, 0, 0, 0, 0, 0, 0), own.is_lent = 1;
  void **returns_to = &own.resting[RESTING_WORDS - 2];
  *returns_to = rest;
  swap_stacks(&own.stack, returns_to - KEPT_REGISTERS);
}

void await_lent(void) {
  static int awaited;
  wait_while(&lent, awaited++);
}

/* Returns when another has gone over to this one. */
void go_over(int thread) {
  /* Not by its name: the compiler takes the place of thread-local storage for a constant. */
  Fiber *from = fiber_of[self], *to = fiber_of[thread];
  if (may_write_base) __asm__ volatile("wrfsbase %0" : : "r"(to->locals) : "memory");
  else SYS(SYS_arch_prctl, ARCH_SET_FS, to->locals, 0, 0, 0, 0);
  swap_stacks(&from->stack, to->stack);
}

/* Returns on its own thread of the system, once the first thread has sent it there. */
void go_home(void) {
  ended = &own;
  go_over(machine->process[me].first);
}

/* Returns when it is gone: whether the next thread gets its stack must not be a matter of real time. */
void send_home(void) {
  if (!ended) return;
  long id = ended->id;
  set_and_wake(&ended->is_lent, 0);
  ended = NULL;
  while (SYS(SYS_tgkill, machine->process[me].pid, id, 0, 0, 0, 0) == 0) SYS(SYS_sched_yield, 0, 0, 0, 0, 0, 0);
}
