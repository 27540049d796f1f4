// An adjustable wall clock for one simulated machine. Adds an offset to the system time, read from the file named by
// MACHINE_CLOCK (microseconds, 64 bits). Monotonic clocks are unaffected, as when a real clock is set.
// cc -shared -fPIC -O2 -o clock.so clock.c; then LD_PRELOAD=clock.so
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t zero_offset = 0;
static volatile int64_t *offset_us = &zero_offset;

__attribute__((constructor)) static void open_clock(void) {
  const char *path = getenv("MACHINE_CLOCK");
  int fd = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  if (fd < 0) return;
  void *map = mmap(NULL, sizeof *offset_us, PROT_READ, MAP_SHARED, fd, 0);
  close(fd);
  if (map != MAP_FAILED) offset_us = map;
}

static int is_wall_clock(clockid_t clock) { return clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE; }

int clock_gettime(clockid_t clock, struct timespec *at) {
  int result = syscall(SYS_clock_gettime, clock, at);
  if (result != 0 || !is_wall_clock(clock)) return result;
  int64_t us = *offset_us, ns = at->tv_nsec + us % 1000000 * 1000;
  at->tv_sec += us / 1000000 + (ns >= 1000000000) - (ns < 0);
  at->tv_nsec = (ns + 1000000000) % 1000000000;
  return 0;
}

int gettimeofday(struct timeval *at, void *zone) {
  struct timespec now;
  (void)zone;
  if (clock_gettime(CLOCK_REALTIME, &now) != 0) return -1;
  at->tv_sec = now.tv_sec;
  at->tv_usec = now.tv_nsec / 1000;
  return 0;
}

time_t time(time_t *at) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (at) *at = now.tv_sec;
  return now.tv_sec;
}
