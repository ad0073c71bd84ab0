/* Threads that come and go, for selftest.py. Prints where each had its stack, and ends with 1 if one saw what another keeps. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define THREADS 20
/* Long enough for the system to do something else meanwhile. */
#define WORK 2000000

static __thread volatile long own;

static void *live(void *number) {
  own = (long)number;
  usleep(1500);
  if (own != (long)number) exit(1);
  printf("%p\n", (void *)&number);
  return NULL;
}

int main(void) {
  for (long number = 1; number <= THREADS; number++) {
    pthread_t thread;
    pthread_create(&thread, NULL, live, (void *)number);
    pthread_detach(thread);
    usleep(1000);
    for (volatile long done = 0; done < WORK; done++) continue;
  }
  usleep(1000);
  return own != 0;
}
