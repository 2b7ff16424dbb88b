// Preloaded into a node, this makes its connections to the port in BLOCKED_PORT fail.

#define _DEFAULT_SOURCE
#include <errno.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int connect(int descriptor, const struct sockaddr *address, socklen_t length) {
  const char *blocked = getenv("BLOCKED_PORT");
  if (blocked != NULL && address->sa_family == AF_INET &&
      ntohs(((const struct sockaddr_in *)address)->sin_port) == atoi(blocked)) {
    errno = EHOSTUNREACH;
    return -1;
  }
  return (int)syscall(SYS_connect, descriptor, address, length);
}
