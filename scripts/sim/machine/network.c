/* Connections between processes. Under each is one within the system: what is sent has arrived when the call returns, and it
   is known which port is whose. Between nodes it takes a time that is drawn. Either a thread of the sender carries it then, so that a
   cut holds it up and the sender's death loses it; or it is there at once, and the receiver is not woken for it before then. */
#include "machine.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/un.h>

#define WIRE (1ULL << 60)
/* What a message takes at least, and more at most. */
#define TAKES_US 20
#define TAKES_MORE_US 200
/* What is lost comes again after this time. */
#define AGAIN_MS 200
/* Of the messages that nothing holds up, one in so many is carried. */
#define CARRIED_ONE_IN 4

typedef struct Message {
  struct Message *next;
  uint64_t due;
  size_t size, sent;
  char bytes[];
} Message;

/* What a node sends to another over one connection. It outlives the descriptor, until all has arrived. */
typedef struct Way {
  struct Way *next;
  const Connection *connection;
  int file, to, other_end, is_closed;
  uint64_t due;
  Message *first, *last;
} Way;

static Way *ways;
static int wire = -1; /* the thread that carries */

static int is_internet(int file) { return takes_part() && file >= 0 && file < FILES && file_of[file].is_internet; }

Connection *of_file(int file) { return file < 0 || file >= FILES ? NULL : file_of[file].connection; }

/* Its name in the system is that of the machine, with address and port. */
static socklen_t name_of(const struct sockaddr_in *address, struct sockaddr_un *name) {
  *name = (struct sockaddr_un){.sun_family = AF_UNIX};
  int size = snprintf(name->sun_path + 1, sizeof name->sun_path - 1, "%s %08x %d", machine_file, ntohl(address->sin_addr.s_addr),
                      ntohs(address->sin_port));
  return (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)size);
}

static struct sockaddr_in free_port(in_addr_t address) {
  int port = FIRST_PORT + machine->ports++ % (65536 - FIRST_PORT);
  return (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = address, .sin_port = htons((uint16_t)port)};
}

static void tell(struct sockaddr *address, socklen_t *size, struct sockaddr_in known) {
  if (!address) return;
  memcpy(address, &known, *size < sizeof known ? *size : sizeof known);
  *size = sizeof known;
}

static void opened(int file, Connection *connection, int end) {
  connection->process[end] = (int16_t)me, connection->set[end] = ANY;
  file_of[file] = (File){.is_internet = 1, .connection = connection, .end = end, .address = connection->address[end]};
}

void touch_other_end(int file) {
  const Connection *connection = of_file(file);
  if (connection) touch(connection->process[!file_of[file].end], connection->set[!file_of[file].end]);
  else touch(ANY, ANY);
}

PUBLIC int socket(int domain, int type, int protocol) {
  int is_internet = takes_part() && domain == AF_INET && (type & 15) == SOCK_STREAM;
  long file = SYS(SYS_socket, is_internet ? AF_UNIX : domain, type, is_internet ? 0 : protocol, 0, 0, 0);
  if (takes_part() && file >= FILES) give_up("there are too many descriptors");
  if (is_internet && file >= 0) file_of[file] = (File){.is_internet = 1, .address.sin_family = AF_INET};
  return (int)told(file);
}

PUBLIC int setsockopt(int file, int level, int option, const void *value, socklen_t size) {
  if (is_internet(file) && level != SOL_SOCKET) return 0;
  const struct linger *linger = value;
  if (is_internet(file) && of_file(file) && option == SO_LINGER) of_file(file)->resets[file_of[file].end] = linger->l_onoff && !linger->l_linger;
  return (int)told(SYS(SYS_setsockopt, file, level, option, value, size, 0));
}

PUBLIC int getsockopt(int file, int level, int option, void *restrict value, socklen_t *restrict size) {
  if (!is_internet(file) || level == SOL_SOCKET) return (int)told(SYS(SYS_getsockopt, file, level, option, value, size, 0));
  memset(value, 0, *size);
  return 0;
}

static long named(int file, const struct sockaddr_in *address) {
  struct sockaddr_un name;
  socklen_t size = name_of(address, &name);
  return SYS(SYS_bind, file, &name, size, 0, 0, 0);
}

PUBLIC int bind(int file, const struct sockaddr *address, socklen_t size) {
  if (!is_internet(file)) return (int)told(SYS(SYS_bind, file, address, size, 0, 0, 0));
  struct sockaddr_in here;
  memcpy(&here, address, sizeof here);
  if (!here.sin_port) here = free_port(here.sin_addr.s_addr);
  long result = named(file, &here);
  if (result == 0) file_of[file].address = here;
  return (int)told(result);
}

PUBLIC int getsockname(int file, struct sockaddr *restrict address, socklen_t *restrict size) {
  if (!is_internet(file)) return (int)told(SYS(SYS_getsockname, file, address, size, 0, 0, 0));
  tell(address, size, file_of[file].address);
  return 0;
}

PUBLIC int getpeername(int file, struct sockaddr *restrict address, socklen_t *restrict size) {
  if (!is_internet(file)) return (int)told(SYS(SYS_getpeername, file, address, size, 0, 0, 0));
  const Connection *connection = of_file(file);
  if (!connection) return (int)told(-ENOTCONN);
  tell(address, size, connection->address[!file_of[file].end]);
  return 0;
}

PUBLIC int connect(int file, const struct sockaddr *address, socklen_t size) {
  if (!is_internet(file)) return (int)told(SYS(SYS_connect, file, address, size, 0, 0, 0));
  struct sockaddr_in here = file_of[file].address;
  if (!here.sin_port) {
    here = free_port(htonl(INADDR_LOOPBACK));
    long result = named(file, &here);
    if (result < 0) return (int)told(result);
  }
  Connection *connection = &machine->connection[ntohs(here.sin_port)];
  *connection = (Connection){.process = {ANY, ANY}, .set = {ANY, ANY}};
  memcpy(&connection->address[SERVER], address, sizeof here);
  connection->address[CALLER] = here;

  struct sockaddr_un name;
  socklen_t length = name_of(&connection->address[SERVER], &name);
  long result = SYS(SYS_connect, file, &name, length, 0, 0, 0);
  /* The backlog of a node that stands still is full. To wait here would stop all else that this thread has to do. */
  if (result == -EAGAIN) result = -ETIMEDOUT;
  if (result == 0) {
    opened(file, connection, CALLER);
    struct ucred listener;
    socklen_t known = sizeof listener;
    SYS(SYS_getsockopt, file, SOL_SOCKET, SO_PEERCRED, &listener, &known, 0);
    file_of[file].listener = process_of(listener.pid);
    touch(file_of[file].listener, ANY);
  }
  return (int)told(result);
}

PUBLIC int accept4(int file, struct sockaddr *restrict address, socklen_t *restrict size, int flags) {
  if (!is_internet(file)) return (int)told(SYS(SYS_accept4, file, address, size, flags, 0, 0));
  in_port_t listens_on = file_of[file].address.sin_port;
  until_ready(file, POLLIN);
  /* Another thread has closed the listener meanwhile, and its descriptor may belong to a new one. */
  if (file_of[file].address.sin_port != listens_on) return (int)told(-EINVAL);
  struct sockaddr_un name = {0};
  socklen_t length = sizeof name - 1;
  long result = SYS(SYS_accept4, file, &name, &length, flags, 0, 0);
  if (result < 0) return (int)told(result);
  if (result >= FILES) give_up("there are too many descriptors");
  const char *port = strrchr(name.sun_path + 1, ' ');
  Connection *connection = &machine->connection[port ? atoi(port) : 0];
  opened((int)result, connection, SERVER);
  file_of[result].is_of_caller = !machine->process[connection->process[CALLER]].node;
  machine->process[me].callers += file_of[result].is_of_caller;
  tell(address, size, connection->address[CALLER]);
  return (int)result;
}

PUBLIC int accept(int file, struct sockaddr *restrict address, socklen_t *restrict size) { return accept4(file, address, size, 0); }

/* Returns the queue of a connection between nodes. A client's connection has a queue only once its link was cut. */
static Way *way_of(int file) {
  Connection *connection = of_file(file);
  int other = connection ? connection->process[!file_of[file].end] : ANY;
  int from = machine->process[me].node;
  if (connection && other == ANY && !from) other = file_of[file].listener;
  if (other == ANY) return NULL;
  int to = machine->process[other].node;
  if (!(from && to) && !machine->cut[from][to]) return file_of[file].way;
  if (!file_of[file].way) {
    Way *way = calloc(1, sizeof *way);
    *way = (Way){.next = ways, .connection = connection, .to = other, .other_end = !file_of[file].end};
    way->file = (int)SYS(SYS_fcntl, file, F_DUPFD_CLOEXEC, 0, 0, 0, 0);
    ways = file_of[file].way = way;
  }
  return file_of[file].way;
}

static int is_cut(const Way *way) { return machine->cut[machine->process[me].node][machine->process[way->to].node]; }

/* How much of a message arrives now: all of it, or a part that is drawn, after which the way is cut. */
static size_t arriving(const Way *way, const Message *message) {
  int from = machine->process[me].node, to = machine->process[way->to].node;
  uint32_t *least = &machine->cut_within[from][to];
  if (!*least || message->size < *least || way->is_closed) return message->size;
  *least = 0, machine->cut[from][to] = 1;
  return below(message->size);
}

static void arrive(Way *way) {
  Message *message = way->first;
  size_t end = arriving(way, message);
  while (message->sent < end) {
    long sent = SYS(SYS_sendto, way->file, message->bytes + message->sent, end - message->sent, MSG_NOSIGNAL | MSG_DONTWAIT, 0, 0);
    if (sent == -EAGAIN) {
      way->due = message->due = machine->now + MS;
      return;
    }
    if (sent < 0) break;
    message->sent += (size_t)sent;
  }
  touch(way->to, way->connection->set[way->other_end]);
  if (end < message->size) return;
  way->first = message->next;
  if (!way->first) way->last = NULL;
  free(message);
}

/* Takes what has arrived off the list, and returns the way on which something arrives next. */
static Way *next_way(uint64_t *first) {
  Way *next = NULL;
  *first = NEVER;
  for (Way **at = &ways; *at;) {
    Way *way = *at;
    if (!way->first && way->is_closed) {
      SYS(SYS_close, way->file, 0, 0, 0, 0, 0);
      touch(way->to, ANY);
      *at = way->next;
      free(way);
      continue;
    }
    if (way->first && !is_cut(way) && way->first->due < *first) next = way, *first = way->first->due;
    at = &way->next;
  }
  return next;
}

static void *carry(void *nothing) {
  for (;;) {
    uint64_t first;
    Way *next = next_way(&first);
    if (next && first <= machine->now) arrive(next);
    else block(WIRE, 0, first);
  }
  return nothing;
}

/* Whether it has taken the way's only message, without the thread that carries. */
static int hand_over(Way *way, uint64_t takes_us) {
  Message *message = way->first;
  int is_held_up = is_cut(way) || machine->cut_within[machine->process[me].node][machine->process[way->to].node];
  if (message != way->last || is_held_up || takes_us >= TAKES_US + TAKES_MORE_US || !below(CARRIED_ONE_IN)) return 0;
  long sent = SYS(SYS_sendto, way->file, message->bytes, message->size, MSG_NOSIGNAL | MSG_DONTWAIT, 0, 0);
  if (sent > 0) message->sent = (size_t)sent;
  if (message->sent < message->size) return 0;
  touch_at(way->to, way->connection->set[way->other_end], message->due);
  way->first = way->last = NULL;
  free(message);
  return 1;
}

static void send_later(Way *way, const struct iovec *parts, int count, size_t size) {
  Message *message = malloc(sizeof *message + size);
  *message = (Message){.size = size};
  size_t at = 0;
  for (int p = 0; p < count; at += parts[p++].iov_len) memcpy(message->bytes + at, parts[p].iov_base, parts[p].iov_len);
  for (size_t b = 0; b < size; b++) note((uint8_t)message->bytes[b]);

  int from = machine->process[me].node, to = machine->process[way->to].node;
  uint64_t takes = machine->delay_us[from][to] + TAKES_US + below(TAKES_MORE_US);
  while (below(1000) < machine->lost_permille + machine->link_lost_permille[from][to]) takes += AGAIN_MS * 1000, machine->dropped++;
  if (is_cut(way)) machine->dropped++;
  if (way->due < machine->now + takes * US) way->due = machine->now + takes * US;
  message->due = way->due;
  if (way->last) way->last->next = message;
  else way->first = message;
  way->last = message;
  if (hand_over(way, takes)) return;

  if (wire < 0) {
    pthread_t handle;
    start_thread(&handle, NULL, carry, NULL);
    wire = thread_of(handle);
    machine->thread[wire].is_wire = 1;
  }
  if (machine->thread[wire].until > message->due) machine->thread[wire].until = message->due;
}

ssize_t put(int file, const struct iovec *parts, int count, int flags) {
  perhaps_stop("connection", parts, count);
  size_t size = 0;
  for (int p = 0; p < count; p++) size += parts[p].iov_len;
  Way *way = way_of(file);
  if (way) {
    send_later(way, parts, count, size);
    perhaps_pass();
    return (ssize_t)size;
  }

  until_ready(file, POLLOUT);
  struct msghdr message = {.msg_iov = (struct iovec *)parts, .msg_iovlen = (size_t)count};
  long sent = SYS(SYS_sendmsg, file, &message, flags | MSG_DONTWAIT, 0, 0, 0);
  if (of_file(file) && sent < (long)size) of_file(file)->is_full = 1;
  if (sent > 0) touch_other_end(file), perhaps_pass();
  return told(sent);
}

/* Once a send has not fitted, every read wakes the sender. One read may not free enough space to make the socket writable. */
ssize_t got(int file, long result) {
  if (takes_part() && of_file(file) && of_file(file)->is_full) touch_other_end(file);
  if (!result && takes_part() && of_file(file) && of_file(file)->resets[!file_of[file].end]) result = -ECONNRESET;
  return told(result);
}

PUBLIC ssize_t send(int file, const void *bytes, size_t size, int flags) {
  if (!takes_part()) return told(SYS(SYS_sendto, file, bytes, size, flags, 0, 0));
  struct iovec part = {(void *)bytes, size};
  return put(file, &part, 1, flags);
}

PUBLIC ssize_t sendmsg(int file, const struct msghdr *message, int flags) {
  if (!takes_part() || message->msg_controllen) return told(SYS(SYS_sendmsg, file, message, flags, 0, 0, 0));
  return put(file, message->msg_iov, (int)message->msg_iovlen, flags);
}

PUBLIC ssize_t recvfrom(int file, void *restrict bytes, size_t size, int flags, struct sockaddr *restrict who, socklen_t *restrict length) {
  if (takes_part() && !(flags & MSG_DONTWAIT) && !until_ready(file, POLLIN)) return told(-EINTR);
  return got(file, SYS(SYS_recvfrom, file, bytes, size, flags, who, length));
}

PUBLIC ssize_t recv(int file, void *bytes, size_t size, int flags) { return recvfrom(file, bytes, size, flags, NULL, NULL); }

PUBLIC int shutdown(int file, int how) {
  /* The end comes after what is on its way: with the descriptor. */
  if (takes_part() && file >= 0 && file < FILES && file_of[file].way && file_of[file].way->first) return 0;
  long result = SYS(SYS_shutdown, file, how, 0, 0, 0, 0);
  if (takes_part()) touch_other_end(file);
  return (int)told(result);
}

int close_connection(int file) {
  File known = file_of[file];
  file_of[file] = (File){0};
  free(known.path);
  machine->process[me].callers -= known.is_of_caller;
  long result = SYS(SYS_close, file, 0, 0, 0, 0, 0);
  if (known.way) {
    known.way->is_closed = 1;
    wake(me, WIRE, 1);
  } else if (known.connection) touch(known.connection->process[!known.end], ANY);
  return (int)told(result);
}

/* From now on nothing that one node sends arrives at another, or all that it has sent. */
PUBLIC void machine_cut(int from, int to, int is_cut) {
  machine->cut[from][to] = (uint8_t)is_cut;
  wake(ANY, WIRE, THREADS);
}

PUBLIC int machine_callers(pid_t pid) {
  int process = process_of(pid);
  return process < 0 ? 0 : machine->process[process].callers;
}

PUBLIC void machine_cut_within(int from, int to, uint32_t bytes) { machine->cut_within[from][to] = bytes; }
PUBLIC int machine_is_cut(int from, int to) { return machine->cut[from][to]; }
PUBLIC void machine_delay(int from, int to, uint32_t us) { machine->delay_us[from][to] = us; }
PUBLIC void machine_lose(uint32_t permille) { machine->lost_permille = permille; }
PUBLIC void machine_lose_on(int from, int to, uint32_t permille) { machine->link_lost_permille[from][to] = permille; }
PUBLIC uint64_t machine_dropped(void) { return machine->dropped; }
