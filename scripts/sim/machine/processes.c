/* How processes begin and end, and signals. */
#include "machine.h"

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define END_OF_PROCESS (1ULL << 62)

const char *machine_file;
int has_children;

int process_of(pid_t pid) {
  for (int p = machine->processes - 1; p >= 0; p--)
    if (machine->process[p].pid == pid) return p;
  return -1;
}

static long setting(const char *name) {
  const char *value = getenv(name);
  return value ? atol(value) : 0;
}

/* Another program in the same process, whose thread runs already. */
static void go_on(int process) {
  me = process;
  self = machine->process[me].first = machine->runs;
  become_fiber();
  for (int t = 0; t < machine->threads; t++)
    if (machine->thread[t].process == me && t != self) machine->thread[t].state = FREE;
}

static void add_process(pid_t pid) {
  /* The kernel may have given this id to a process that has ended. */
  int before = process_of(pid);
  if (before >= 0) machine->process[before].pid = 0;
  int slot = machine->processes;
  if (slot < PROCESSES) machine->processes++;
  /* A full table reuses the slot of a process that has ended. */
  else for (slot = 0; slot < PROCESSES && machine->process[slot].alive;) slot++;
  if (slot == PROCESSES) give_up("there were too many processes");
  me = slot;
  machine->process[me] = (Process){.pid = pid, .alive = 1, .room = UINT64_MAX};
}

/* Makes this thread the first of a new process. Returns at its first turn. */
static void begin_process(pid_t pid) {
  int thread = machine->process[me].first = new_thread(me, READY);
  self = thread;
  become_fiber();
  if (me == 0) {
    machine->thread[thread].state = RUNNING, machine->runs = thread;
    return;
  }
  __atomic_store_n(&machine->arrived, pid, __ATOMIC_RELEASE);
  SYS(SYS_futex, &machine->arrived, FUTEX_WAKE, 1, NULL, 0, 0);
  wait_for_turn();
}

__attribute__((constructor)) static void enter(void) {
  const char *path = getenv("MACHINE");
  int file = path ? (int)SYS(SYS_open, path, O_RDWR | O_CLOEXEC, 0, 0, 0, 0) : -1;
  if (file < 0) return;
  machine_file = strdup(path);
  machine = mmap(NULL, sizeof *machine, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  SYS(SYS_close, file, 0, 0, 0, 0, 0);
  prepare_threads();

  pid_t pid = (pid_t)SYS(SYS_getpid, 0, 0, 0, 0, 0, 0);
  int process = process_of(pid), is_new = process < 0 || !machine->process[process].alive;
  if (is_new) add_process(pid);
  else go_on(process);
  machine->process[me].node = (int)setting("MACHINE_NODE");
  machine->process[me].ppm = setting("MACHINE_PPM");
  if (is_new && me == 0) machine->joins_forks = (int)setting("MACHINE_FORKS");
  if (is_new) begin_process(pid);
}

static void bury(int process) {
  for (int t = 0; t < machine->threads; t++)
    if (machine->thread[t].process == process) machine->thread[t].state = FREE;
  machine->process[process].alive = 0;
  wake(ANY, END_OF_PROCESS | (uint64_t)machine->process[process].pid, THREADS);
  touch(ANY, ANY);
}

/* Nothing of this process runs any more but its end. The machine ends with its first process. */
void leave(void) {
  if (!takes_part()) return;
  bury(me);
  machine->leaving = machine->process[me].pid;
  if (me == 0) switch_off();
  else pass_for_good();
  self = -1;
}

/* Until a process has ended that was about to, and all that it had open is closed. */
void see_off(void) {
  long handle = SYS(SYS_pidfd_open, machine->leaving, 0, 0, 0, 0, 0);
  machine->leaving = 0;
  if (handle >= 0) {
    struct pollfd polled = {(int)handle, POLLIN, 0};
    SYS(SYS_poll, &polled, 1, -1, 0, 0, 0);
    SYS(SYS_close, handle, 0, 0, 0, 0, 0);
  }
  touch(ANY, ANY);
}

/* As if it were killed from outside, here and now. */
void end_here(void) {
  leave();
  SYS(SYS_kill, SYS(SYS_getpid, 0, 0, 0, 0, 0, 0), SIGKILL, 0, 0, 0, 0);
  for (;;) SYS(SYS_pause, 0, 0, 0, 0, 0, 0);
}

static void leave_last(int code __attribute__((unused)), void *argument __attribute__((unused))) { leave(); }

/* The destructors of other libraries run after this one, and may wait for their threads. */
__attribute__((destructor)) static void at_exit(void) { on_exit(leave_last, NULL); }

PUBLIC void _exit(int code) {
  leave();
  SYS(SYS_exit_group, code, 0, 0, 0, 0, 0);
  __builtin_unreachable();
}
PUBLIC void _Exit(int code) { _exit(code); }

PUBLIC void abort(void) {
  leave();
  signal(SIGABRT, SIG_DFL);
  SYS(SYS_kill, SYS(SYS_getpid, 0, 0, 0, 0, 0, 0), SIGABRT, 0, 0, 0, 0);
  for (;;) SYS(SYS_pause, 0, 0, 0, 0, 0, 0);
}

/* Until the program of a new process takes part, or the process has ended before. */
static void await_program(pid_t pid) {
  has_children = 1;
  while (__atomic_load_n(&machine->arrived, __ATOMIC_ACQUIRE) != pid) {
    siginfo_t ended = {0};
    if (SYS(SYS_waitid, P_PID, pid, &ended, WEXITED | WNOHANG | WNOWAIT, NULL, 0) < 0 || ended.si_pid == pid) return;
    struct timespec moment = {0, MS};
    SYS(SYS_futex, &machine->arrived, FUTEX_WAIT, machine->arrived, &moment, 0, 0);
  }
  machine->arrived = 0;
}

static pid_t fork_aside(void) {
  static pid_t (*real)(void);
  if (!real) real = dlsym(RTLD_NEXT, "fork");
  int is_part = takes_part();
  pid_t pid = real();
  /* What a new process does before it has its program is done aside, while this one waits. */
  if (pid == 0) self = -1;
  else if (pid > 0 && is_part) await_program(pid);
  return pid;
}

/* With MACHINE_FORKS=1, the copy is a process of the simulation at once, because it may never start another program. */
PUBLIC pid_t fork(void) {
  int joins = takes_part() && machine->joins_forks;
  pid_t pid = fork_aside();
  if (pid == 0 && joins) add_process(getpid()), begin_process(getpid());
  return pid;
}
PUBLIC pid_t vfork(void) { return fork_aside(); }

/* Returns a copy of a new program's environment that keeps it in the simulation, even if its parent has cleared the
   environment or preloads another library. That library's calls then reach this one. An empty MACHINE keeps it out. */
static char *const *simulated_environment(char *const *given) {
  size_t count = 0, kept = 0;
  for (; given && given[count]; count++)
    if (!strcmp(given[count], "MACHINE=")) return given;
  char **copy = calloc(count + 3, sizeof *copy);
  const char *others = "";
  for (size_t at = 0; at < count; at++)
    if (!strncmp(given[at], "LD_PRELOAD=", 11)) others = given[at] + 11;
    else if (strncmp(given[at], "MACHINE=", 8)) copy[kept++] = given[at];
  Dl_info own;
  dladdr(&machine, &own);
  const char *added = strstr(others, own.dli_fname) ? "" : own.dli_fname;
  if (asprintf(&copy[kept], "LD_PRELOAD=%s%s%s", others, *others && *added ? ":" : "", added) < 0 ||
      asprintf(&copy[kept + 1], "MACHINE=%s", machine_file) < 0)
    give_up("there is no memory");
  return copy;
}

PUBLIC int execve(const char *path, char *const *arguments, char *const *environment) {
  return (int)told(SYS(SYS_execve, path, arguments, machine ? simulated_environment(environment) : environment, 0, 0, 0));
}

PUBLIC int execvp(const char *program, char *const *arguments) {
  return execvpe(program, arguments, machine ? simulated_environment(environ) : environ);
}

typedef int Spawn(pid_t *, const char *, const void *, const void *, char *const *, char *const *);

static int spawn(const char *which, pid_t *pid, const char *path, const void *actions, const void *attributes, char *const *arguments,
                 char *const *environment) {
  Spawn *real = (Spawn *)dlsym(RTLD_NEXT, which);
  pid_t child;
  int error = real(&child, path, actions, attributes, arguments, machine ? simulated_environment(environment) : environment);
  if (!error && pid) *pid = child;
  if (!error && takes_part()) await_program(child);
  return error;
}

PUBLIC int posix_spawn(pid_t *pid, const char *path, const void *actions, const void *attributes, char *const *arguments,
                       char *const *environment) {
  return spawn("posix_spawn", pid, path, actions, attributes, arguments, environment);
}
PUBLIC int posix_spawnp(pid_t *pid, const char *path, const void *actions, const void *attributes, char *const *arguments,
                        char *const *environment) {
  return spawn("posix_spawnp", pid, path, actions, attributes, arguments, environment);
}

PUBLIC pid_t wait4(pid_t pid, int *status, int options, struct rusage *usage) {
  /* A shell waits for any child. The end of a process wakes every thread that polls. */
  while (takes_part() && pid == -1 && !(options & WNOHANG)) {
    long ended = SYS(SYS_wait4, pid, status, options | WNOHANG, usage, 0, 0);
    if (ended) return (pid_t)told(ended);
    if (block(0, ANY, NEVER) == SIGNAL) return (pid_t)told(-EINTR);
  }
  int process = takes_part() ? process_of(pid) : -1;
  if (process >= 0) {
    if (machine->process[process].alive && machine->process[process].stands_still && options & WUNTRACED) {
      if (status) *status = W_STOPCODE(SIGSTOP);
      return pid;
    }
    if (machine->process[process].alive && options & WNOHANG) return 0;
    while (machine->process[process].alive) block(END_OF_PROCESS | (uint64_t)pid, 0, NEVER);
    options &= ~WNOHANG;
  }
  return (pid_t)told(SYS(SYS_wait4, pid, status, options, usage, 0, 0));
}
PUBLIC pid_t waitpid(pid_t pid, int *status, int options) { return wait4(pid, status, options, NULL); }
PUBLIC pid_t wait3(int *status, int options, struct rusage *usage) { return wait4(-1, status, options, usage); }

/* Signals reach the first thread of a process, once it runs again. */
void take_signals(void) {
  Process *process = &machine->process[me];
  while (process->signals) {
    int number = __builtin_ctzll(process->signals);
    process->signals &= process->signals - 1;
    struct sigaction action;
    sigaction(number, NULL, &action);
    if (action.sa_handler == SIG_DFL && number != SIGCHLD) leave();
    SYS(SYS_tgkill, process->pid, SYS(SYS_gettid, 0, 0, 0, 0, 0, 0), number, 0, 0, 0);
  }
}

static int kill_group(pid_t group, int number) {
  int found = 0;
  for (int p = 0; p < machine->processes; p++)
    if (machine->process[p].alive && getpgid(machine->process[p].pid) == group) found = !kill(machine->process[p].pid, number);
  return found ? 0 : (int)told(-ESRCH);
}

PUBLIC int killpg(pid_t group, int number) { return kill(-group, number); }

PUBLIC int kill(pid_t pid, int number) {
  if (takes_part() && pid < -1) return kill_group(-pid, number);
  int process = takes_part() ? process_of(pid) : -1;
  if (process < 0 || number == 0) return (int)told(SYS(SYS_kill, pid, number, 0, 0, 0, 0));
  Process *target = &machine->process[process];
  if (!target->alive) return 0;
  if (number == SIGSTOP || number == SIGCONT) target->stands_still = number == SIGSTOP;
  else if (number == SIGKILL) {
    SYS(SYS_kill, pid, SIGKILL, 0, 0, 0, 0);
    machine->leaving = pid;
    bury(process);
    see_off();
  } else {
    target->signals |= 1ULL << number;
    Thread *first = &machine->thread[target->first];
    /* A poll that was woken and has not run yet would otherwise find nothing, and wait again. */
    if (first->state == BLOCKED || first->polls) first->state = READY, first->woken = SIGNAL;
  }
  return 0;
}
