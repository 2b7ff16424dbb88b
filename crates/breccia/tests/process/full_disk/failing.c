// Preloaded into a node, this makes one kind of system call fail for some of its files.
//
// FAULT names a file with a `struct fault`, which the test changes while the node runs. A failed
// sync discards what it should have written, as Linux may, so a node that relies on it loses data.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { DESCRIPTORS_MAX = 4096 };

static struct fault {
  volatile unsigned char error;  // An errno, or 0 while nothing fails.
  volatile unsigned char was_hit;
  char call;  // 'o' for open, 'c' for open in a compaction, 'w' for write, 's' for sync.
  char pattern[125];
} *fault;

// How many bytes of each open file are durable.
static off_t synced[DESCRIPTORS_MAX];

__attribute__((constructor)) static void map_fault(void) {
  int file = syscall(SYS_openat, AT_FDCWD, getenv("FAULT"), O_RDWR, 0);
  fault = mmap(NULL, sizeof *fault, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (fault == MAP_FAILED) abort();
  close(file);
}

static int fails_path(char call, const char *path) {
  int error = fault ? fault->error : 0;
  if (!error || fault->call != call || fnmatch(fault->pattern, path, 0)) return 0;
  fault->was_hit = 1;
  return errno = error;
}

static int fails_file(char call, int file) {
  if (!fault || !fault->error || fault->call != call) return 0;
  char link[32], path[PATH_MAX] = {0};
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  return readlink(link, path, sizeof path - 1) > 0 && fails_path(call, path);
}

static off_t size_of(int file) {
  struct stat about;
  return fstat(file, &about) == 0 ? about.st_size : 0;
}

static int is_compaction(void) {
  char thread[16] = {0};
  prctl(PR_GET_NAME, thread);
  return strcmp(thread, "rocksdb:low") == 0;
}

int open(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  int mode = va_arg(rest, int);
  va_end(rest);
  if (fails_path('o', path) || (is_compaction() && fails_path('c', path))) return -1;
  int file = syscall(SYS_openat, AT_FDCWD, path, flags, mode);
  if (file >= 0 && file < DESCRIPTORS_MAX) synced[file] = size_of(file);
  return file;
}

int open64(const char *path, int flags, ...) __attribute__((alias("open")));

ssize_t write(int file, const void *bytes, size_t length) {
  return fails_file('w', file) ? -1 : syscall(SYS_write, file, bytes, length);
}

int fsync(int file) {
  if (file < 0 || file >= DESCRIPTORS_MAX) return syscall(SYS_fsync, file);
  off_t size = size_of(file);
  if (fails_file('s', file)) {
    int error = errno;
    if (ftruncate(file, synced[file]) || ftruncate(file, size)) abort();
    errno = error;
    return -1;
  }
  synced[file] = size;
  return syscall(SYS_fsync, file);
}

int fdatasync(int file) { return fsync(file); }
