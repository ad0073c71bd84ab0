/* Waits for descriptors; what is read and written, whatever it is. */
#include "machine.h"

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/select.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>

static uint64_t after_ms(int ms) { return ms < 0 ? NEVER : after((uint64_t)ms * MS); }

PUBLIC int epoll_pwait(int set, struct epoll_event *events, int most, int ms, const sigset_t *signals) {
  if (!takes_part()) return (int)told(SYS(SYS_epoll_pwait, set, events, most, ms, signals, 8));
  count_poll();
  for (uint64_t until = after_ms(ms);;) {
    long found = SYS(SYS_epoll_pwait, set, events, most, 0, NULL, 8);
    if (found || machine->now >= until) return (int)told(found);
    if (block(0, set, until) == SIGNAL) return (int)told(-EINTR);
  }
}

PUBLIC int epoll_wait(int set, struct epoll_event *events, int most, int ms) { return epoll_pwait(set, events, most, ms, NULL); }

static int poll_until(struct pollfd *polled, nfds_t count, uint64_t until) {
  for (;;) {
    long found = SYS(SYS_poll, polled, count, 0, 0, 0, 0);
    if (found || machine->now >= until) return (int)told(found);
    if (block(0, ANY, until) == SIGNAL) return (int)told(-EINTR);
  }
}

PUBLIC int poll(struct pollfd *polled, nfds_t count, int ms) {
  if (!takes_part()) return (int)told(SYS(SYS_poll, polled, count, ms, 0, 0, 0));
  return poll_until(polled, count, after_ms(ms));
}

PUBLIC int ppoll(struct pollfd *polled, nfds_t count, const struct timespec *time, const sigset_t *signals) {
  if (!takes_part()) return (int)told(SYS(SYS_ppoll, polled, count, time, signals, 8, 0));
  return poll_until(polled, count, time ? after(from(time)) : NEVER);
}

PUBLIC int select(int count, fd_set *restrict reads, fd_set *restrict writes, fd_set *restrict errors, struct timeval *restrict time) {
  if (!takes_part()) return (int)told(SYS(SYS_select, count, reads, writes, errors, time, 0));
  fd_set asked[3] = {0}, *sets[3] = {reads, writes, errors};
  for (int s = 0; s < 3; s++)
    if (sets[s]) asked[s] = *sets[s];
  for (uint64_t until = time ? after((uint64_t)time->tv_sec * SECOND + (uint64_t)time->tv_usec * US) : NEVER;;) {
    struct timeval none = {0};
    long found = SYS(SYS_select, count, reads, writes, errors, &none, 0);
    if (found || machine->now >= until) return (int)told(found);
    if (block(0, ANY, until) == SIGNAL) return (int)told(-EINTR);
    for (int s = 0; s < 3; s++)
      if (sets[s]) *sets[s] = asked[s];
  }
}

/* A descriptor that may keep its caller waiting is waited for here. Returns 0 if a signal ends the wait. */
int until_ready(int file, short events) {
  long flags = SYS(SYS_fcntl, file, F_GETFL, 0, 0, 0, 0);
  if (flags < 0 || flags & O_NONBLOCK) return 1;
  struct pollfd polled = {file, events, 0};
  return poll_until(&polled, 1, NEVER) > 0;
}

/* A copy is what it is a copy of. A set of descriptors is often filled through a copy of the one by which it is waited for. */
PUBLIC int fcntl64(int file, int what, ...) {
  va_list given;
  va_start(given, what);
  long argument = va_arg(given, long);
  va_end(given);
  long result = SYS(SYS_fcntl, file, what, argument, 0, 0, 0);
  if (takes_part() && result >= 0 && result < FILES && file < FILES && (what == F_DUPFD || what == F_DUPFD_CLOEXEC)) {
    File copy = file_of[file];
    copy.copied = copy.copied ? copy.copied : file;
    copy.path = copy.path ? strdup(copy.path) : NULL;
    copy.way = NULL, copy.is_of_caller = 0;
    file_of[result] = copy;
  }
  return (int)told(result);
}
PUBLIC int fcntl(int file, int what, ...) __attribute__((alias("fcntl64")));

PUBLIC int epoll_ctl(int set, int what, int file, struct epoll_event *event) {
  long result = SYS(SYS_epoll_ctl, set, what, file, event, 0, 0);
  if (takes_part() && result == 0 && what == EPOLL_CTL_ADD && file < FILES) {
    if (file_of[set].copied) set = file_of[set].copied;
    file_of[file].set = set;
    if (of_file(file)) of_file(file)->set[file_of[file].end] = (int16_t)set;
    /* The descriptor may be ready already, while another thread waits for the set. */
    touch(me, set);
  }
  return (int)told(result);
}

/* A blocking write to a pipe. The kernel would wait for the reader, which cannot run, so each piece is one that fits. */
static ssize_t fill_pipe(int file, const struct iovec *parts, int count) {
  struct pollfd polled = {file, POLLOUT, 0};
  ssize_t total = 0;
  for (int p = 0; p < count; p++)
    for (size_t at = 0, size = parts[p].iov_len; at < size;) {
      while (poll_until(&polled, 1, machine->now + MS) <= 0) continue;
      long written = SYS(SYS_write, file, (char *)parts[p].iov_base + at, size - at < PIPE_BUF ? size - at : PIPE_BUF, 0, 0, 0);
      if (written < 0) return total ? total : told(written);
      at += (size_t)written, total += written;
      touch(ANY, ANY);
    }
  return total;
}

static ssize_t write_parts(int file, const struct iovec *parts, int count) {
  struct stat stat;
  long known = SYS(SYS_fstat, file, &stat, 0, 0, 0, 0);
  if (known < 0) return told(known);
  if (S_ISSOCK(stat.st_mode)) return put(file, parts, count, MSG_NOSIGNAL);
  if (S_ISREG(stat.st_mode)) return put_to_disk(file, parts, count, -1);
  if (S_ISFIFO(stat.st_mode) && !(SYS(SYS_fcntl, file, F_GETFL, 0, 0, 0, 0) & O_NONBLOCK)) return fill_pipe(file, parts, count);
  until_ready(file, POLLOUT);
  long written = SYS(SYS_writev, file, parts, count, 0, 0, 0);
  /* What is no pipe and no file wakes a thread of this process. */
  if (S_ISFIFO(stat.st_mode) || file >= FILES) touch(ANY, ANY);
  else touch(me, file_of[file].set ? file_of[file].set : ANY);
  return told(written);
}

PUBLIC ssize_t write(int file, const void *bytes, size_t size) {
  if (!takes_part()) return told(SYS(SYS_write, file, bytes, size, 0, 0, 0));
  struct iovec part = {(void *)bytes, size};
  return write_parts(file, &part, 1);
}

PUBLIC ssize_t writev(int file, const struct iovec *parts, int count) {
  if (!takes_part()) return told(SYS(SYS_writev, file, parts, count, 0, 0, 0));
  return write_parts(file, parts, count);
}

PUBLIC ssize_t read(int file, void *bytes, size_t size) {
  if (takes_part()) until_ready(file, POLLIN);
  long result = SYS(SYS_read, file, bytes, size, 0, 0, 0);
  /* The writer of a full pipe may be polling for space. */
  struct stat stat;
  if (takes_part() && result >= PIPE_BUF && !of_file(file) && SYS(SYS_fstat, file, &stat, 0, 0, 0, 0) == 0 && S_ISFIFO(stat.st_mode))
    touch(ANY, ANY);
  return got(file, result);
}

PUBLIC ssize_t readv(int file, const struct iovec *parts, int count) {
  if (takes_part()) until_ready(file, POLLIN);
  return got(file, SYS(SYS_readv, file, parts, count, 0, 0, 0));
}

/* The C library refills a stream for `getc` with a read that bypasses the one above. */
PUBLIC int __uflow(FILE *stream) {
  static int (*real)(FILE *);
  if (!real) real = dlsym(RTLD_NEXT, "__uflow");
  if (takes_part()) until_ready(fileno(stream), POLLIN);
  return real(stream);
}

PUBLIC int close(int file) {
  if (!takes_part() || file < 0 || file >= FILES) return (int)told(SYS(SYS_close, file, 0, 0, 0, 0, 0));
  /* The reader of a pipe may be waiting for its end. */
  struct stat stat;
  if (!file_of[file].is_internet && SYS(SYS_fstat, file, &stat, 0, 0, 0, 0) == 0 && S_ISFIFO(stat.st_mode)) touch(ANY, ANY);
  return close_connection(file);
}
