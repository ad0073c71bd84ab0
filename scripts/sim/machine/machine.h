/* A machine on which one seed decides all: preloaded into every process of a simulation, it stands between them and the
   system. Programs are what they are everywhere; nothing in them knows of it.

     threads.c     one thread at a time runs, of all processes; which one is next is drawn. They are switched where they
                   wait, wake somebody, send something or sync a file
     fibers.c      how a process goes over from one of its threads to another
     locks.c       semaphores and condition variables, which Python's threads wait on
     system.c      time stands still while anybody runs: when all wait, it goes to where the first of them is woken. Each node's
                   clock has its own rate. What a process draws from the system, the seed gives
     files.c       waits for descriptors
     network.c     what a node sends to another takes a time that is drawn, and arrives in order; ways can be cut
     disk.c        a sync takes a time that is drawn, and may fail; a disk may be full; what was not synced is gone after a
                   power cut; a process can be ended at any step that changes a file
     breakpoint.c  a node can be stopped at a step of its work
     processes.c   how they begin, end, and are signalled

   The state of the machine is in a file that all processes share, $MACHINE. Only the thread that runs touches it, so it
   needs no lock. What drives the simulation is one of the processes, the first, and calls the functions machine_*. */
#define _GNU_SOURCE
#include <netinet/in.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <sys/types.h>
#include <time.h>

#define THREADS 4096
#define PROCESSES 1024
#define NODES 64
#define FILES 65536
#define CONNECTIONS 65536
/* Callers get the ports from here on, one after the other. */
#define FIRST_PORT 20000
/* The wall clock when the clock of the machine is 0: 2026-01-01. */
#define WALL_S 1767225600ULL

#define NEVER UINT64_MAX
#define US 1000ULL
#define MS (1000 * US)
#define SECOND (1000 * MS)
/* The clock when the machine is switched on, as in world.py. */
#define BEGINS (1000000 * SECOND)

/* Any process, or any set of descriptors. */
#define ANY -1
enum { FREE, READY, RUNNING, BLOCKED, DEAD };
enum { TIME, EVENT, SIGNAL };
enum { SERVER, CALLER };

typedef struct {
  int state, process, woken, is_detached, is_wire;
  int polls;        /* the set of descriptors that it waits for, or ANY */
  uint64_t address; /* what else it waits for */
  uint64_t until, handle;
} Thread;

typedef struct {
  int go; /* said by the process that ran before */
  int pid, alive, node, first, stands_still, syncs_fail, syncs_hang;
  int callers;      /* connections that it has accepted from what is no node, and not closed */
  long ppm;         /* how its clocks differ from the machine's */
  long wall_s;      /* how far its wall clock was set ahead; since then it gains so many seconds in each */
  uint64_t wall_set, wall_gain;
  uint64_t room;    /* by how many bytes its files may grow */
  uint64_t signals, sync_us;
  uint64_t disk_steps, dies_at; /* calls that change files; before which of them it ends */
} Process;

/* A connection, by the port of its caller. */
typedef struct {
  struct sockaddr_in address[2]; /* of either end */
  int16_t process[2], set[2];    /* who is there, and by which set of descriptors it waits */
  uint8_t is_full;
  uint8_t resets[2]; /* an end with a linger time of 0 resets the connection when it closes */
} Connection;

typedef struct {
  int node, hits_left;
  uint64_t stopped;
  char place[64], text[64];
} Breakpoint;

typedef struct {
  uint64_t now, random, trace, steps, dropped;
  int runs, arrived, leaving, broken, threads, processes, ports;
  Breakpoint breakpoint;
  uint32_t lost_permille;
  uint32_t link_lost_permille[NODES][NODES]; /* in addition to lost_permille */
  uint32_t delay_us[NODES][NODES];
  uint32_t cut_within[NODES][NODES]; /* the next message of so many bytes or more; 0 for none */
  uint8_t cut[NODES][NODES];         /* node 0 stands for all clients */
  Connection connection[CONNECTIONS];
  Process process[PROCESSES];
  Thread thread[THREADS];
  int joins_forks; /* $MACHINE_FORKS of the first process */
} Machine;

/* What this process knows of a descriptor. */
typedef struct {
  int is_internet, is_of_caller, end, set;
  int copied; /* from this descriptor, if from any */
  int listener; /* the process that it connected to, which may not have accepted yet */
  struct sockaddr_in address;
  Connection *connection;
  struct Way *way;
  char *path; /* of a file on the disk of a node */
} File;

#define PUBLIC __attribute__((visibility("default")))

extern Machine *machine;
extern const char *machine_file;
extern int has_children;  /* this process has started another */
extern int me;            /* this process */
extern __thread int self; /* this thread; none before it takes part, and after */
extern File file_of[FILES];

/* system.c */
long raw(long number, long a, long b, long c, long d, long e, long f);
#define SYS(number, a, b, c, d, e, f) raw(number, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e), (long)(f))
long told(long result);
int takes_part(void);
uint64_t draw(void);
uint64_t below(uint64_t bound);
void note(uint64_t what);
uint64_t clock_of(clockid_t clock);
uint64_t after(uint64_t span);
uint64_t from(const struct timespec *time);
__attribute__((noreturn)) void give_up(const char *why);
void switch_off(void);

/* threads.c */
int new_thread(int process, int state);
int start_thread(pthread_t *handle, const pthread_attr_t *attributes, void *(*run)(void *), void *argument);
int thread_of(pthread_t handle);
void prepare_threads(void);
void wait_for_turn(void);
void pass(void);
void pass_for_good(void);
void perhaps_pass(void);
void count_poll(void);
int block(uint64_t address, int polls, uint64_t until);
void sleep_until(uint64_t until);
int wake(int process, uint64_t address, int count);
void touch_at(int process, int set, uint64_t time);
void touch(int process, int set);
long futex(int *word, int operation, int value, const struct timespec *time, int *other, unsigned bits);

/* fibers.c */
void become_fiber(void);
void lend(void);
void await_lent(void);
void go_over(int thread);
void go_home(void);
void send_home(void);

/* files.c */
int until_ready(int file, short events);

/* network.c */
struct iovec;
ssize_t put(int file, const struct iovec *parts, int count, int flags);
ssize_t got(int file, long result);
void touch_other_end(int file);
Connection *of_file(int file);
int close_connection(int file);

/* disk.c */
ssize_t put_to_disk(int file, const struct iovec *parts, int count, off_t at);

/* breakpoint.c */
void perhaps_stop(const char *place, const struct iovec *parts, int count);

/* processes.c */
int process_of(pid_t pid);
void leave(void);
void end_here(void);
void see_off(void);
void take_signals(void);
