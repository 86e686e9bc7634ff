/* SPDX-License-Identifier: Apache-2.0
 *
 * A blind TCP relay: the least work a proxy can do per request, as a floor for
 * the CPU numbers. One epoll loop; each client connection gets a backend
 * connection of its own; bytes are read and written, never looked at.
 *
 *   relay LISTEN_PORT BACKEND_PORT
 *
 * With -DSPLICE the bytes go through a pipe instead, which suits long bodies.
 * With -DONCE a client is closed after one read of its backend, and the next
 * client gets that backend connection.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

enum { MAX_FD = 65536, EVENTS = 256, CHUNK = 262144 };

static int peer[MAX_FD]; /* the other side of each relayed socket; 0: none */
static char is_backend[MAX_FD];
static int idle[MAX_FD], idle_count; /* backend connections, with -DONCE */

#ifdef SPLICE
enum { PIECE = 1 << 20 };
static int through[2];

/* Replaces the pipe, which may hold bytes of a dropped connection. */
static void clear(void)
{
	if (through[1]) {
		close(through[0]);
		close(through[1]);
	}
	if (pipe(through) || fcntl(through[0], F_SETPIPE_SZ, PIECE) < 0)
		abort();
}
#define take(fd) splice(fd, NULL, through[1], NULL, PIECE, SPLICE_F_NONBLOCK)
#define give(fd, done, n) splice(through[0], NULL, fd, NULL, (n) - (done), 0)
#else
static char chunk[CHUNK];
#define clear()
#define take(fd) read(fd, chunk, sizeof(chunk))
#define give(fd, done, n) write(fd, chunk + (done), (n) - (done))
#endif

static void die(const char *what)
{
	perror(what);
	exit(1);
}

static struct sockaddr_in loopback(int port)
{
	return (struct sockaddr_in){ .sin_family = AF_INET,
				     .sin_port = htons(port),
				     .sin_addr.s_addr = htonl(INADDR_LOOPBACK) };
}

static void watch(int ep, int fd)
{
	struct epoll_event e = { .events = EPOLLIN, .data.fd = fd };

	if (epoll_ctl(ep, EPOLL_CTL_ADD, fd, &e))
		die("epoll_ctl");
}

static void drop(int fd)
{
	int other = peer[fd];

	peer[fd] = peer[other] = 0;
	close(fd);
	close(other);
}

static int dial(int ep, int port)
{
	struct sockaddr_in to = loopback(port);
	int fd = socket(AF_INET, SOCK_STREAM, 0), one = 1;

	/* Loopback: a blocking connect ends at once. */
	if (fd < 0 || fd >= MAX_FD || connect(fd, (struct sockaddr *)&to, sizeof(to)))
		die("connect");
	setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof(one));
	is_backend[fd] = 1;
	watch(ep, fd);
	return fd;
}

/* Accepts one client. It inherits TCP_NODELAY from the listener. */
static void admit(int ep, int listener, int backend_port)
{
	int backend, client = accept4(listener, NULL, NULL, SOCK_NONBLOCK);

	if (client < 0)
		return;
	if (client >= MAX_FD)
		die("accept");
	backend = idle_count ? idle[--idle_count] : dial(ep, backend_port);
	is_backend[client] = 0;
	peer[client] = backend;
	peer[backend] = client;
	watch(ep, client);
}

static void relay(int fd)
{
	ssize_t n, done, w;

	if (!peer[fd]) /* dropped earlier in this turn */
		return;
	n = take(fd);
	if (n < 0 && (errno == EAGAIN || errno == EINTR))
		return;
	if (n <= 0) {
		drop(fd);
		return;
	}
	for (done = 0; done < n; done += w) {
		w = give(peer[fd], done, n);
		if (w < 0 && (errno == EAGAIN || errno == EINTR)) {
			poll(&(struct pollfd){ .fd = peer[fd], .events = POLLOUT }, 1, -1);
			w = 0;
		} else if (w < 0) {
			clear();
			drop(fd);
			return;
		}
	}
#ifdef ONCE
	if (is_backend[fd]) {
		close(peer[fd]);
		peer[peer[fd]] = 0;
		peer[fd] = 0;
		idle[idle_count++] = fd;
	}
#endif
}

int main(int argc, char **argv)
{
	struct epoll_event events[EVENTS];
	struct sockaddr_in at;
	int ep, listener, n, one = 1;

	if (argc != 3) {
		fprintf(stderr, "usage: relay LISTEN_PORT BACKEND_PORT\n");
		return 2;
	}
	signal(SIGPIPE, SIG_IGN);
	clear();
	at = loopback(atoi(argv[1]));
	ep = epoll_create1(0);
	listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
	setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &one, sizeof(one));
	setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &one, sizeof(one));
	if (bind(listener, (struct sockaddr *)&at, sizeof(at)) || listen(listener, 1024))
		die("listen");
	watch(ep, listener);
	for (;;) {
		n = epoll_wait(ep, events, EVENTS, -1);
		for (int i = 0; i < n; i++) {
			if (events[i].data.fd == listener)
				admit(ep, listener, atoi(argv[2]));
			else
				relay(events[i].data.fd);
		}
	}
}
