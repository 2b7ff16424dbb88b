/* Preloaded into a node to delay its syncs. They block while the file named by SYNCS_HUNG exists,
 * and take a second longer while the file named by SYNCS_SLOW exists. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int is_set(const char *variable) {
  const char *path = getenv(variable);
  return path != NULL && access(path, F_OK) == 0;
}

static void sleep_millis(long millis) {
  struct timespec left = {millis / 1000, millis % 1000 * 1000000};
  while (nanosleep(&left, &left) != 0 && errno == EINTR) continue;
}

static int sync_late(long call, int file) {
  if (is_set("SYNCS_SLOW")) sleep_millis(1000);
  while (is_set("SYNCS_HUNG")) sleep_millis(10);
  return (int)syscall(call, file);
}

int fsync(int file) { return sync_late(SYS_fsync, file); }

int fdatasync(int file) { return sync_late(SYS_fdatasync, file); }
