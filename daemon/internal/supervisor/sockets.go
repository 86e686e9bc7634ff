package supervisor

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/listen"
)

// sendSockets sends duplicates of listening sockets, in messages of at most MaxFDs.
func sendSockets(ctx context.Context, c *control.Conn, groups []*listen.Group) error {
	names, fds := sockets(groups)
	for len(names) > 0 {
		n := min(len(names), control.MaxFDs)
		if _, err := c.Quick(ctx, control.OpListen, names[:n], fds[:n], nil); err != nil {
			return fmt.Errorf("pass sockets to the worker: %w", err)
		}
		names, fds = names[n:], fds[n:]
	}
	return nil
}

// closeSockets tells the worker to close its duplicates of the named sockets.
func closeSockets(ctx context.Context, c *control.Conn, names []control.SocketName) error {
	_, err := c.Quick(ctx, control.OpUnlisten, names, nil, nil)
	return err
}

// sockets flattens groups to names and descriptors.
func sockets(groups []*listen.Group) (names []control.SocketName, fds []int) {
	for _, g := range groups {
		for slot, fd := range g.FDs {
			names = append(names, control.SocketName{Bind: g.Name, Slot: slot})
			fds = append(fds, fd)
		}
	}
	return names, fds
}

// fetchSockets returns duplicates of all of a worker's listening sockets. It drops any descriptor that is not a
// listening socket, and any socket that the worker has already sent.
func fetchSockets(ctx context.Context, c *control.Conn) (map[control.SocketName]int, error) {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout) // stops a malicious worker from sending an endless list
	defer cancel()
	out, seen := map[control.SocketName]int{}, map[uint64]bool{}
	for from := 0; ; {
		var names []control.SocketName
		fds, err := c.Quick(ctx, control.OpHeld, control.HeldRequest{From: from}, nil, &names)
		if err == nil && len(fds) != len(names) {
			err = fmt.Errorf("%w: %d names for %d sockets", control.ErrInvalid, len(names), len(fds))
		}
		if err != nil {
			control.CloseAll(fds)
			for _, fd := range out {
				unix.Close(fd)
			}
			return nil, fmt.Errorf("fetch the listening sockets: %w", err)
		}
		for i, name := range names {
			if _, twice := out[name]; twice || seen[listen.Inode(fds[i])] || !isListener(fds[i], name) {
				unix.Close(fds[i])
				continue
			}
			out[name], seen[listen.Inode(fds[i])] = fds[i], true
		}
		if len(names) == 0 {
			return out, nil
		}
		from += len(names)
	}
}

// isListener reports whether fd is a listening socket that a supervisor opened under this name. A socket that has been
// shut down also counts, because the workers keep such a socket and runRepair restarts it.
func isListener(fd int, name control.SocketName) bool {
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || int(st.Uid) != os.Geteuid() || name.Slot < 0 || name.Slot >= control.MaxSlots {
		return false
	}
	protocol, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	actual, err := listen.LocalAddr(fd)
	return protocol == unix.IPPROTO_TCP && err == nil && control.BoundFor(name.Bind, actual)
}
