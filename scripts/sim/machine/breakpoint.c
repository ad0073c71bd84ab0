/* A node is stopped at a step of its work, which is known by what it writes or sends, or to which file. */
#include "machine.h"

#include <stdio.h>
#include <string.h>
#include <sys/uio.h>

static int has(const char *text, const struct iovec *parts, int count) {
  for (int p = 0; p < count; p++)
    if (memmem(parts[p].iov_base, parts[p].iov_len, text, strlen(text))) return 1;
  return !*text;
}

void perhaps_stop(const char *place, const struct iovec *parts, int count) {
  Breakpoint *point = &machine->breakpoint;
  Process *process = &machine->process[me];
  if (!point->hits_left || process->node != point->node) return;
  if (!strstr(place, point->place) || !has(point->text, parts, count) || --point->hits_left) return;
  process->stands_still = 1, point->stopped = machine->now;
  machine->thread[self].state = READY;
  pass();
}

/* A node stands still, as by SIGSTOP, before its nth call from now on that puts the text at the place: part of a path on its disk, or
   "connection". Every call has the empty text, a sync too. */
PUBLIC void machine_stop_at(int node, const char *place, const char *text, int nth) {
  Breakpoint *point = &machine->breakpoint;
  point->node = node, point->hits_left = nth, point->stopped = 0;
  snprintf(point->place, sizeof point->place, "%s", place);
  snprintf(point->text, sizeof point->text, "%s", text);
}

/* Since when it stands still, by the clock of the machine; 0 until it does. */
PUBLIC uint64_t machine_stopped(void) { return machine->breakpoint.stopped; }
