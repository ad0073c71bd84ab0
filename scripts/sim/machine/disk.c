/* The disks of nodes. A node's is the folder $MACHINE_DISK; what it changes there is written down beside it, in
   $MACHINE_DISK.journal, so that what was not synced can be taken back: scripts/sim/disk.py. */
#include "machine.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* What a sync takes at least, and more at most. */
#define SYNC_US 50
#define SYNC_MORE_US 400
/* The address that a hung sync waits on. */
#define HUNG_SYNC (1ULL << 59)

enum { WRITTEN = 1, RESIZED, SYNCED, MADE, RENAMED, REMOVED };

/* Followed by the path, what was there before, and what is there now. */
typedef struct {
  uint32_t kind, path, before, after;
  uint64_t at, size_before;
} Record;

static const char *disk(void) {
  static const char *folder;
  static int is_known;
  if (!is_known) folder = getenv("MACHINE_DISK"), is_known = 1;
  return folder;
}

static int is_on_disk(const char *path) {
  return disk() && strncmp(path, disk(), strlen(disk())) == 0 && path[strlen(disk())] == '/';
}

/* One more call that changes files. The process may be meant to stop or to end before it. */
static void step(const char *path, const struct iovec *parts, int count) {
  perhaps_stop(path + strlen(disk()), parts, count);
  Process *process = &machine->process[me];
  if (++process->disk_steps == process->dies_at) end_here();
}

static void record(Record record, const char *path, const void *before, const struct iovec *after, int count) {
  static int journal = -1;
  if (journal < 0) {
    char name[4096];
    snprintf(name, sizeof name, "%s.journal", disk());
    journal = (int)SYS(SYS_open, name, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644, 0, 0, 0);
  }
  record.path = (uint32_t)strlen(path);
  for (int p = 0; p < count; p++) record.after += (uint32_t)after[p].iov_len;
  struct iovec head[3] = {{&record, sizeof record}, {(void *)path, record.path}, {(void *)before, record.before}};
  SYS(SYS_writev, journal, head, 3, 0, 0, 0);
  if (count) SYS(SYS_writev, journal, after, count, 0, 0, 0);
}

static uint64_t size_of(int file) {
  struct stat stat;
  return SYS(SYS_fstat, file, &stat, 0, 0, 0, 0) < 0 ? 0 : (uint64_t)stat.st_size;
}

/* Notes what is about to be written over, or cut off. */
static void note_change(int kind, int file, uint64_t at, size_t size, const struct iovec *parts, int count) {
  /* The descriptor may be open for writing alone. */
  char name[64];
  snprintf(name, sizeof name, "/proc/self/fd/%d", file);
  int readable = (int)SYS(SYS_open, name, O_RDONLY | O_CLOEXEC, 0, 0, 0, 0);
  char *before = malloc(size + 1);
  long had = SYS(SYS_pread64, readable, before, size, at, 0, 0);
  record((Record){.kind = (uint32_t)kind, .before = had > 0 ? (uint32_t)had : 0, .at = at, .size_before = size_of(file)},
         file_of[file].path, before, parts, count);
  free(before);
  SYS(SYS_close, readable, 0, 0, 0, 0, 0);
}

ssize_t put_to_disk(int file, const struct iovec *parts, int count, off_t at) {
  struct iovec fitting;
  if (file < FILES && file_of[file].path) {
    step(file_of[file].path, parts, count);
    size_t size = 0;
    for (int p = 0; p < count; p++) size += parts[p].iov_len;
    off_t place = at;
    if (at < 0) place = SYS(SYS_fcntl, file, F_GETFL, 0, 0, 0, 0) & O_APPEND ? (off_t)size_of(file) : SYS(SYS_lseek, file, 0, SEEK_CUR, 0, 0, 0);

    uint64_t *room = &machine->process[me].room, was = size_of(file), within = was > (uint64_t)place ? was - (uint64_t)place : 0;
    if (size > within && size - within > *room) {
      if (!within && !*room) return told(-ENOSPC);
      size = parts->iov_len < within + *room ? parts->iov_len : within + *room;
      fitting = (struct iovec){parts->iov_base, size}, parts = &fitting, count = 1;
    }
    if (size > within) *room -= size - within;
    note_change(WRITTEN, file, (uint64_t)place, size, parts, count);
  }
  if (at < 0) return told(SYS(SYS_writev, file, parts, count, 0, 0, 0));
  return told(SYS(SYS_pwritev, file, parts, count, at, 0, 0));
}

PUBLIC ssize_t pwrite64(int file, const void *bytes, size_t size, off_t at) {
  if (!takes_part()) return told(SYS(SYS_pwrite64, file, bytes, size, at, 0, 0));
  struct iovec part = {(void *)bytes, size};
  return put_to_disk(file, &part, 1, at);
}
PUBLIC ssize_t pwrite(int file, const void *bytes, size_t size, off_t at) __attribute__((alias("pwrite64")));

PUBLIC int ftruncate64(int file, off_t size) {
  if (takes_part() && file < FILES && file_of[file].path) {
    step(file_of[file].path, NULL, 0);
    uint64_t was = size_of(file);
    note_change(RESIZED, file, (uint64_t)size, was > (uint64_t)size ? was - (uint64_t)size : 0, NULL, 0);
  }
  return (int)told(SYS(SYS_ftruncate, file, size, 0, 0, 0, 0));
}
PUBLIC int ftruncate(int file, off_t size) __attribute__((alias("ftruncate64")));

static int sync_file(int file) {
  Process *process = &machine->process[me];
  const char *path = file < FILES ? file_of[file].path : NULL;
  if (path) step(path, NULL, 0);
  sleep_until(machine->now + (process->sync_us + SYNC_US + below(SYNC_MORE_US)) * US);
  while (process->syncs_hang) block(HUNG_SYNC, 0, NEVER);
  if (process->syncs_fail) return (int)told(-EIO);
  if (path) record((Record){.kind = SYNCED}, path, NULL, NULL, 0);
  return 0;
}

PUBLIC int fsync(int file) { return takes_part() ? sync_file(file) : (int)told(SYS(SYS_fsync, file, 0, 0, 0, 0, 0)); }
PUBLIC int fdatasync(int file) { return takes_part() ? sync_file(file) : (int)told(SYS(SYS_fdatasync, file, 0, 0, 0, 0, 0)); }

/* It makes nothing durable, and would wait for the real disk. */
PUBLIC int sync_file_range(int file, off_t at, off_t size, unsigned flags) {
  return takes_part() ? 0 : (int)told(SYS(SYS_sync_file_range, file, at, size, flags, 0, 0));
}

PUBLIC int openat64(int folder, const char *path, int flags, ...) {
  va_list given;
  va_start(given, flags);
  int mode = va_arg(given, int);
  va_end(given);
  int is_ours = takes_part() && is_on_disk(path), is_new = 0;
  if (is_ours && flags & O_CREAT) {
    struct stat stat;
    is_new = SYS(SYS_stat, path, &stat, 0, 0, 0, 0) == -ENOENT;
    if (is_new) step(path, NULL, 0);
  }
  long file = SYS(SYS_openat, folder, path, flags | O_LARGEFILE, mode, 0, 0);
  if (is_ours && file >= 0 && file < FILES) {
    file_of[file] = (File){.path = strdup(path)};
    if (is_new) record((Record){.kind = MADE}, path, NULL, NULL, 0);
  }
  return (int)told(file);
}
PUBLIC int openat(int folder, const char *path, int flags, ...) __attribute__((alias("openat64")));

PUBLIC int open64(const char *path, int flags, ...) {
  va_list given;
  va_start(given, flags);
  int mode = va_arg(given, int);
  va_end(given);
  return openat64(AT_FDCWD, path, flags, mode);
}
PUBLIC int open(const char *path, int flags, ...) __attribute__((alias("open64")));

/* What goes out of a folder is kept beside the journal until it is known whether that was synced. */
static void keep(int kind, const char *path, const char *other) {
  static int kept;
  char copy[4096];
  snprintf(copy, sizeof copy, "%s.kept-%d-%d", disk(), machine->process[me].pid, kept++);
  int has_copy = SYS(SYS_link, other ? other : path, copy, 0, 0, 0, 0) == 0;
  struct iovec after[2] = {{(void *)(other ? other : ""), other ? strlen(other) : 0}, {copy, has_copy ? strlen(copy) : 0}};
  record((Record){.kind = (uint32_t)kind, .at = after[0].iov_len}, path, NULL, after, 2);
}

PUBLIC int rename(const char *path, const char *other) {
  if (takes_part() && is_on_disk(path)) {
    step(path, NULL, 0);
    keep(RENAMED, path, other);
  }
  return (int)told(SYS(SYS_rename, path, other, 0, 0, 0, 0));
}

PUBLIC int unlink(const char *path) {
  if (takes_part() && is_on_disk(path)) {
    step(path, NULL, 0);
    keep(REMOVED, path, NULL);
  }
  return (int)told(SYS(SYS_unlink, path, 0, 0, 0, 0, 0));
}

/* From now on every sync of a process takes so much longer, or fails. */
PUBLIC void machine_disk(pid_t pid, uint64_t sync_us, int syncs_fail) {
  int process = process_of(pid);
  if (process >= 0) machine->process[process].sync_us = sync_us, machine->process[process].syncs_fail = syncs_fail;
}

/* Blocks all syncs of a process, or lets them return. */
PUBLIC void machine_hang_disk(pid_t pid, int syncs_hang) {
  int process = process_of(pid);
  if (process < 0) return;
  machine->process[process].syncs_hang = syncs_hang;
  wake(process, HUNG_SYNC, THREADS);
}

/* From now on the files of a process may grow by so many bytes. */
PUBLIC void machine_room(pid_t pid, uint64_t bytes) {
  int process = process_of(pid);
  if (process >= 0) machine->process[process].room = bytes;
}

/* A process ends before the call that is so many calls from now on, of those that change its disk. */
PUBLIC void machine_end_at(pid_t pid, uint64_t steps) {
  int process = process_of(pid);
  if (process >= 0) machine->process[process].dies_at = steps ? machine->process[process].disk_steps + steps : 0;
}
