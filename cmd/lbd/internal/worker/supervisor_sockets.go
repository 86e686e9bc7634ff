package worker

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// sendSockets sends duplicates of listening sockets, in messages of at most maxFDs.
func sendSockets(ctx context.Context, c *conn, groups []*group) error {
	names, fds := sockets(groups)
	for len(names) > 0 {
		n := min(len(names), maxFDs)
		if _, err := c.quick(ctx, opListen, names[:n], fds[:n], nil); err != nil {
			return fmt.Errorf("pass sockets to the worker: %w", err)
		}
		names, fds = names[n:], fds[n:]
	}
	return nil
}

// closeSockets lets the worker close its duplicates.
func closeSockets(ctx context.Context, c *conn, names []socketName) error {
	_, err := c.quick(ctx, opUnlisten, names, nil, nil)
	return err
}

// sockets flattens groups to names and descriptors.
func sockets(groups []*group) (names []socketName, fds []int) {
	for _, g := range groups {
		for slot, fd := range g.fds {
			names = append(names, socketName{g.name, slot})
			fds = append(fds, fd)
		}
	}
	return names, fds
}

// fetchSockets returns duplicates of all listening sockets that a worker has. It omits other
// descriptors, and sockets that the worker sends twice.
func fetchSockets(ctx context.Context, c *conn) (map[socketName]int, error) {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout) // the worker decides when the list ends
	defer cancel()
	out, seen := map[socketName]int{}, map[uint64]bool{}
	for from := 0; ; {
		var names []socketName
		fds, err := c.quick(ctx, opHeld, heldRequest{from}, nil, &names)
		if err == nil && len(fds) != len(names) {
			err = fmt.Errorf("%w: %d names for %d sockets", errInvalid, len(names), len(fds))
		}
		if err != nil {
			closeAll(fds)
			for _, fd := range out {
				unix.Close(fd)
			}
			return nil, fmt.Errorf("fetch the listening sockets: %w", err)
		}
		for i, name := range names {
			if _, twice := out[name]; twice || seen[inode(fds[i])] || !isListener(fds[i], name) {
				unix.Close(fds[i])
				continue
			}
			out[name], seen[inode(fds[i])] = fds[i], true
		}
		if len(names) == 0 {
			return out, nil
		}
		from += len(names)
	}
}

// isListener reports whether a supervisor opened a descriptor as a listening socket with this name.
func isListener(fd int, name socketName) bool {
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || int(st.Uid) != os.Geteuid() || name.Slot < 0 || name.Slot >= maxSlots {
		return false
	}
	on, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
	actual, err := localAddr(fd)
	return on == 1 && err == nil && boundFor(name.Bind, actual)
}
