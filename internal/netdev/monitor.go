package netdev

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Changes is a set of multicast groups of rtnetlink(7).
type Changes uint32

// The changes that a Monitor can report.
const (
	// Interfaces covers the state, offloads, XDP programs and addresses of interfaces.
	Interfaces Changes = unix.RTMGRP_LINK | unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV6_IFADDR
	// Routing covers routes, traffic control, and the few sysctls that cause events, such as rp_filter.
	Routing Changes = unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_ROUTE | unix.RTMGRP_TC | 1<<(unix.RTNLGRP_IPV4_NETCONF-1)
)

// A Monitor reports that the kernel has changed something. It does not pass on the events: its user
// compares the whole state, so an event that is lost in a burst has no effect.
type Monitor struct {
	network *netlink.Handle
	events  *os.File
	changed chan struct{}
	done    sync.WaitGroup
}

// Watch subscribes to changes in the network namespace of the caller. It needs no privileges.
func Watch(changes Changes) (*Monitor, error) {
	return watch(changes, unix.NLMSG_HDRLEN, func([]byte) bool { return true })
}

// WatchNeighbours is Watch for the neighbours of which matters approves. Most events only confirm a link address, or are
// about other hosts.
func WatchNeighbours(matters func(*netlink.Neigh) bool) (*Monitor, error) {
	return watch(unix.RTMGRP_NEIGH, 1024, func(event []byte) bool {
		if len(event) < unix.NLMSG_HDRLEN+unix.SizeofNdMsg {
			return false
		}
		n, err := netlink.NeighDeserialize(event[unix.NLMSG_HDRLEN:])
		return err == nil && matters(n)
	})
}

// watch shows the first size bytes of each event to matters. The kernel discards the rest.
func watch(changes Changes, size int, matters func([]byte) bool) (*Monitor, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	m := &Monitor{events: os.NewFile(uintptr(fd), "netlink"), changed: make(chan struct{}, 1)}
	if err = unix.Bind(fd, &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: uint32(changes)}); err == nil {
		m.network, err = netlink.NewHandle(unix.NETLINK_ROUTE)
	}
	if err != nil {
		m.events.Close()
		return nil, fmt.Errorf("subscribe to changes of the network: %w", err)
	}
	m.done.Go(func() { m.receive(make([]byte, size), matters) })
	return m, nil
}

// Changed returns a channel that is signalled after a change. Several changes may result in one signal. For a nil
// Monitor, the channel is nil.
func (m *Monitor) Changed() <-chan struct{} {
	if m == nil {
		return nil
	}
	return m.changed
}

// Read lists the interfaces of the monitored namespace.
func (m *Monitor) Read() (*Host, error) { return Read(m.network) }

func (m *Monitor) receive(event []byte, matters func([]byte) bool) {
	for {
		n, err := m.events.Read(event)
		switch {
		case errors.Is(err, unix.ENOBUFS): // events were lost
		case err != nil:
			return
		case !matters(event[:n]):
			continue
		}
		select {
		case m.changed <- struct{}{}:
		default: // a signal is already pending
		}
	}
}

// Close ends the subscription.
func (m *Monitor) Close() {
	m.events.Close()
	m.done.Wait()
	m.network.Close()
}
