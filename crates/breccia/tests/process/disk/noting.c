// Preloaded into a node, this notes what fsync(2) has promised to it. notes.rs reads the notes.
//
// POWER_NOTES is a folder on the node's disk. Its file `journal` gets a line for each change of
// names, each sync and each cut, in their order; files and folders are told by their inodes. Its
// folder `files` gets a link to each file that is made, so that no file is gone for good, and no
// inode is used twice. System calls are made directly: nothing here may wait for the loader.
//
// While there is a file `countdown`, the node is killed after as many notes as that file has bytes.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <sys/vfs.h>
#include <unistd.h>

typedef unsigned long number;
enum { BTRFS = 0x9123683e, EXT4 = 0xef53 };

// Held while names change, so that the journal has their order.
static pthread_mutex_t names = PTHREAD_MUTEX_INITIALIZER;
static number names_changed;

// With a note that is missing the verdict would be wrong: better no node than that.
static void give_up(const char *what) {
  dprintf(STDERR_FILENO, "noting.c: %s: %s\n", what, strerror(errno));
  abort();
}

static void path_of_notes(char *path, const char *name) {
  const char *folder = getenv("POWER_NOTES");
  if (!folder) give_up("there is no POWER_NOTES");
  snprintf(path, PATH_MAX, "%s/%s", folder, name);
}

__attribute__((format(printf, 1, 2))) static void note(const char *format, ...) {
  static pthread_mutex_t opening = PTHREAD_MUTEX_INITIALIZER;
  static int journal = -1;
  pthread_mutex_lock(&opening);
  if (journal < 0) {
    char path[PATH_MAX];
    path_of_notes(path, "journal");
    journal = syscall(SYS_openat, AT_FDCWD, path, O_WRONLY | O_APPEND | O_CLOEXEC, 0);
  }
  pthread_mutex_unlock(&opening);
  char line[PATH_MAX];
  va_list values;
  va_start(values, format);
  int length = vsnprintf(line, sizeof line, format, values);
  va_end(values);
  if (syscall(SYS_write, journal, line, length) != length) give_up("the journal");

  static _Atomic off_t counted;
  struct stat countdown;
  path_of_notes(line, "countdown");
  if (!stat(line, &countdown) && ++counted >= countdown.st_size) kill(getpid(), SIGKILL);
}

static int is_regular(int file, struct stat *about) {
  return !fstat(file, about) && S_ISREG(about->st_mode);
}

// The inode of a path, or 0.
static number inode(int at, const char *path) {
  struct stat about;
  return fstatat(at, path, &about, AT_SYMLINK_NOFOLLOW) ? 0 : about.st_ino;
}

// The last part of a path; and the inode of the folder in which it lies.
static const char *place(int at, const char *path, number *folder) {
  char parent[PATH_MAX] = ".";
  const char *slash = strrchr(path, '/');
  if (slash) snprintf(parent, sizeof parent, "%.*s/.", (int)(slash - path), path);
  const char *name = slash ? slash + 1 : path;
  if (!*name) give_up("a path that ends with a slash");
  *folder = inode(at, parent);
  return name;
}

static void note_new(const char *kind, int at, const char *path) {
  number folder;
  const char *name = place(at, path, &folder);
  note("%s %lu %s %lu\n", kind, folder, name, inode(at, path));
  names_changed++;
}

static int open_at(int at, const char *path, int flags, mode_t mode) {
  if (!(flags & (O_CREAT | O_TRUNC))) return syscall(SYS_openat, at, path, flags, mode);
  struct stat about;
  pthread_mutex_lock(&names);
  number before = inode(at, path);
  int file = syscall(SYS_openat, at, path, flags, mode), error = errno;
  if (file >= 0 && !before) {
    char name[32], kept[PATH_MAX];
    snprintf(name, sizeof name, "files/%lu", inode(at, path));
    path_of_notes(kept, name);
    if (syscall(SYS_linkat, at, path, AT_FDCWD, kept, 0)) give_up(kept);
    note_new("file", at, path);
  } else if (file >= 0 && flags & O_TRUNC && is_regular(file, &about)) {
    note("cut %lu 0\n", before);
  }
  pthread_mutex_unlock(&names);
  errno = error;
  return file;
}

static int link_at(int from_at, const char *from, int at, const char *path, int flags) {
  pthread_mutex_lock(&names);
  int failed = syscall(SYS_linkat, from_at, from, at, path, flags), error = errno;
  if (!failed) note_new("file", at, path);
  pthread_mutex_unlock(&names);
  errno = error;
  return failed;
}

static int unlink_at(int at, const char *path, int flags) {
  pthread_mutex_lock(&names);
  int failed = syscall(SYS_unlinkat, at, path, flags), error = errno;
  if (!failed) {
    number folder;
    const char *name = place(at, path, &folder);
    note("remove %lu %s\n", folder, name);
    names_changed++;
  }
  pthread_mutex_unlock(&names);
  errno = error;
  return failed;
}

// What was there when a sync began is durable once it has succeeded.
static int sync_file(long call, int file) {
  pthread_mutex_lock(&names);
  number changed = names_changed;
  pthread_mutex_unlock(&names);
  struct stat about;
  if (fstat(file, &about)) return -1;
  if (syscall(call, file)) return -1;
  if (S_ISDIR(about.st_mode)) note("names %lu %lu\n", about.st_ino, changed);
  if (S_ISREG(about.st_mode)) note("bytes %lu %lu\n", about.st_ino, about.st_size);
  return 0;
}

// Files are appended to. What fsync(2) promises of one that is changed before its end is not known
// here, so that must not happen unseen.
static void expect_end(int file, off_t offset) {
  struct stat about;
  if (!is_regular(file, &about)) return;
  if (offset < 0 && fcntl(file, F_GETFL) & O_APPEND) return;
  if (offset < 0) offset = lseek(file, 0, SEEK_CUR);
  if (offset < about.st_size) note("overwritten %lu\n", about.st_ino);
}

// What a node calls. That nothing is missing here is tested.

int open(const char *path, int flags, ...) {
  va_list more;
  va_start(more, flags);
  mode_t mode = flags & O_CREAT ? va_arg(more, mode_t) : 0;
  va_end(more);
  return open_at(AT_FDCWD, path, flags, mode);
}

int openat64(int at, const char *path, int flags, ...) {
  va_list more;
  va_start(more, flags);
  mode_t mode = flags & O_CREAT ? va_arg(more, mode_t) : 0;
  va_end(more);
  return open_at(at, path, flags, mode);
}

int link(const char *from, const char *path) {
  return link_at(AT_FDCWD, from, AT_FDCWD, path, 0);
}

int linkat(int from_at, const char *from, int at, const char *path, int flags) {
  return link_at(from_at, from, at, path, flags);
}

int mkdir(const char *path, mode_t mode) {
  pthread_mutex_lock(&names);
  int failed = syscall(SYS_mkdirat, AT_FDCWD, path, mode), error = errno;
  if (!failed) note_new("folder", AT_FDCWD, path);
  pthread_mutex_unlock(&names);
  errno = error;
  return failed;
}

int rename(const char *from, const char *path) {
  pthread_mutex_lock(&names);
  int failed = syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, path, 0), error = errno;
  if (!failed) {
    number from_folder, folder;
    const char *from_name = place(AT_FDCWD, from, &from_folder);
    const char *name = place(AT_FDCWD, path, &folder);
    note("rename %lu %s %lu %s\n", from_folder, from_name, folder, name);
    names_changed++;
  }
  pthread_mutex_unlock(&names);
  errno = error;
  return failed;
}

int unlink(const char *path) { return unlink_at(AT_FDCWD, path, 0); }

int rmdir(const char *path) { return unlink_at(AT_FDCWD, path, AT_REMOVEDIR); }

int unlinkat(int at, const char *path, int flags) { return unlink_at(at, path, flags); }

int fsync(int file) { return sync_file(SYS_fsync, file); }

int fdatasync(int file) { return sync_file(SYS_fdatasync, file); }

int ftruncate(int file, off_t length) {
  struct stat about;
  if (fstat(file, &about) || syscall(SYS_ftruncate, file, length)) return -1;
  if (length < about.st_size) note("cut %lu %lu\n", about.st_ino, length);
  return 0;
}

ssize_t write(int file, const void *bytes, size_t count) {
  expect_end(file, -1);
  return syscall(SYS_write, file, bytes, count);
}

ssize_t writev(int file, const struct iovec *parts, int count) {
  expect_end(file, -1);
  return syscall(SYS_writev, file, parts, count);
}

ssize_t pwrite(int file, const void *bytes, size_t count, off_t offset) {
  expect_end(file, offset);
  return syscall(SYS_pwrite64, file, bytes, count, offset);
}

// RocksDB leaves out syncs of folders on btrfs, which does not need them. fsync(2) says others may.
int fstatfs(int file, struct statfs *about) {
  int failed = syscall(SYS_fstatfs, file, about);
  if (!failed && about->f_type == BTRFS) about->f_type = EXT4;
  return failed;
}

#define SAME_AS(function) __attribute__((alias(#function)))
int open64(const char *path, int flags, ...) SAME_AS(open);
int ftruncate64(int file, off64_t length) SAME_AS(ftruncate);
ssize_t pwrite64(int file, const void *bytes, size_t count, off64_t offset) SAME_AS(pwrite);
