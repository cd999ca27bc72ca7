/* An LD_PRELOAD library that shifts or slows the clocks of a process. See fake-clock.ts. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

struct settings {
  int64_t ahead_ns; /* the wall clock is ahead by this */
  int64_t since_ns; /* since this monotonic time, both clocks run at `rate` */
  double rate;
};

static volatile struct settings *settings;

__attribute__((constructor)) static void find_settings(void) {
  const char *path = getenv("HOLDFAST_FAKE_CLOCK");
  int file = path ? open(path, O_RDWR) : -1;
  if (file < 0) return;
  void *shared = mmap(0, sizeof(struct settings), PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  close(file);
  if (shared != MAP_FAILED) settings = shared;
}

static int64_t read_ns(clockid_t clock) {
  struct timespec now;
  syscall(SYS_clock_gettime, clock, &now);
  return now.tv_sec * 1000000000LL + now.tv_nsec;
}

/* How far a clock that runs at `rate` lags when the real monotonic clock reads `now_ns`. */
static int64_t behind_ns(int64_t now_ns) { return (now_ns - settings->since_ns) * (1 - settings->rate); }

int clock_gettime(clockid_t clock, struct timespec *time) {
  int64_t before_ns = settings ? read_ns(CLOCK_MONOTONIC) : 0;
  int failed = syscall(SYS_clock_gettime, clock, time);
  if (failed || !settings) return failed;
  int64_t ns = time->tv_sec * 1000000000LL + time->tv_nsec;
  /*
   * Derive a monotonic time from a single reading. If the process were paused between two
   * readings, the clock would go backwards by the length of the pause.
   */
  if (clock == CLOCK_MONOTONIC || clock == CLOCK_MONOTONIC_COARSE) ns -= behind_ns(ns);
  else if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) ns += settings->ahead_ns - behind_ns(before_ns);
  time->tv_sec = ns / 1000000000LL;
  time->tv_nsec = ns % 1000000000LL;
  return 0;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
  struct timespec now;
  (void)zone;
  clock_gettime(CLOCK_REALTIME, &now);
  time->tv_sec = now.tv_sec;
  time->tv_usec = now.tv_nsec / 1000;
  return 0;
}

/*
 * MongoDB waits for absolute wall-clock times, which must be shifted back to real time, or its
 * threads would oversleep after a jump. A condition variable does not expose its clock, so a
 * deadline below a billion seconds is taken to be monotonic: no host has that much uptime.
 */
int pthread_cond_timedwait(pthread_cond_t *restrict wakes, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict until) {
  if (until->tv_sec < 1000000000) return pthread_cond_clockwait(wakes, mutex, CLOCK_MONOTONIC, until);
  int64_t ahead_ns = settings ? settings->ahead_ns - behind_ns(read_ns(CLOCK_MONOTONIC)) : 0;
  int64_t ns = until->tv_sec * 1000000000LL + until->tv_nsec - ahead_ns;
  struct timespec real = {.tv_sec = ns / 1000000000LL, .tv_nsec = ns % 1000000000LL};
  return pthread_cond_clockwait(wakes, mutex, CLOCK_REALTIME, &real);
}
