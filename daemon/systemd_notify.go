//go:build linux

package daemon

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// notifyTimeout bounds how long a message waits for room in systemd's queue. The queue is short, and fills up while
// systemd is stuck.
const notifyTimeout = time.Second

// notify sends a state to systemd (sd_notify(3)), optionally with descriptors to store.
// Without systemd it does nothing.
func notify(state string, fds ...int) error {
	path := os.Getenv("NOTIFY_SOCKET")
	if path == "" {
		return nil
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	for end := time.Now().Add(notifyTimeout); ; {
		left := unix.NsecToTimeval(max(1000, time.Until(end).Nanoseconds())) // 0 would mean no time limit
		if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &left); err != nil {
			return err
		}
		// Sendmsg converts a leading @ to an abstract socket address.
		err := unix.Sendmsg(fd, []byte(state), rights, &unix.SockaddrUnix{Name: path}, 0)
		if err != unix.EINTR {
			return err
		}
	}
}

// notifyUntilSent resends a message until systemd has accepted it or ctx ends. Use it for messages that must not be
// lost.
func notifyUntilSent(ctx context.Context, state string) {
	for ctx.Err() == nil && errors.Is(notify(state), unix.EAGAIN) {
	}
}

// watchdogInterval returns the longest time that systemd allows between keep-alives, or 0 if there is no watchdog.
func watchdogInterval() time.Duration {
	n, _ := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64)
	return time.Duration(n) * time.Microsecond
}

// runWatchdog sends keep-alives to systemd as long as the node's loop responds. If the loop hangs, systemd starts
// another supervisor, and the workers continue to serve.
func (d *daemon) runWatchdog(ctx context.Context) {
	limit := watchdogInterval()
	if limit <= 0 {
		return
	}
	ticker := time.NewTicker(max(limit/3, time.Millisecond))
	defer ticker.Stop()
	for {
		_ = d.node.Turn() // returns at once if the node stops
		_ = notify("WATCHDOG=1")
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// firstStored is the first descriptor that systemd passes (sd_listen_fds(3)).
const firstStored = 3

// storedSockets holds the descriptors that systemd kept open after the previous supervisor died, keyed by name. Because
// the sockets stay open, admin clients can still connect, and wait for the next supervisor.
type storedSockets map[string]int

// findStoredSockets reads the descriptors from the environment, and hides them from child
// processes.
func findStoredSockets() storedSockets {
	s := storedSockets{}
	n, _ := strconv.Atoi(os.Getenv("LISTEN_FDS"))
	ours := os.Getenv("LISTEN_PID") == strconv.Itoa(os.Getpid())
	names := strings.Split(os.Getenv("LISTEN_FDNAMES"), ":")
	for _, name := range []string{"LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"} {
		os.Unsetenv(name)
	}
	for i := 0; ours && i < n; i++ {
		unix.CloseOnExec(firstStored + i)
		if i < len(names) {
			s[names[i]] = firstStored + i
		}
	}
	return s
}

// take returns the stored listener for an address, or nil if there is none.
func (s storedSockets) take(kind, address string) net.Listener {
	name := storedName(kind, address)
	fd, ok := s[name]
	if !ok {
		return nil
	}
	delete(s, name)
	defer unix.Close(fd)
	if _, err := os.Stat(address); kind == "admin" && err != nil {
		return nil // the path is gone, so clients cannot find the socket
	}
	return inheritListener(fd, address, address)
}

// drop closes the remaining sockets, which belong to an earlier configuration.
func (s storedSockets) drop() {
	for name, fd := range s {
		unix.Close(fd)
		_ = notify("FDSTOREREMOVE=1\nFDNAME=" + name)
	}
	clear(s)
}

// storedName returns the name under which systemd stores a descriptor. The name contains no colon, because colons
// separate the names in LISTEN_FDNAMES.
func storedName(kind, address string) string {
	return kind + "=" + strings.ReplaceAll(address, ":", "_")
}

// storeSockets lets systemd store the admin listeners for the next supervisor, in case the current supervisor dies.
func (d *daemon) storeSockets() {
	for kind, l := range d.adminListeners() {
		fd, err := duplicate(l)
		if err != nil {
			continue
		}
		_ = notify("FDSTORE=1\nFDPOLL=0\nFDNAME="+storedName(kind, d.address(kind)), fd)
		unix.Close(fd)
	}
}

// removeStoredSockets removes the listeners from systemd before this supervisor exits. If systemd kept them open,
// clients would connect and wait in vain for a reply.
func (d *daemon) removeStoredSockets() {
	for kind := range d.adminListeners() {
		_ = notify("FDSTOREREMOVE=1\nFDNAME=" + storedName(kind, d.address(kind)))
	}
}

func (d *daemon) adminListeners() map[string]net.Listener {
	all := map[string]net.Listener{}
	if d.socket != nil {
		all["admin"] = d.socket
	}
	if d.http != nil {
		all["http"] = d.http
	}
	return all
}

func (d *daemon) address(kind string) string {
	if kind == "admin" {
		return d.config.Admin.Socket
	}
	return cmp.Or(d.config.Admin.HTTP, "none")
}
