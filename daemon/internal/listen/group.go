// Package listen keeps ports open while the processes that serve them crash or are replaced. For each address it
// binds a SO_REUSEPORT group, in which each socket, called a slot, queues connections for one thread of a worker.
//
// Binding may need privileges, so only the supervisor process uses this package; workers receive duplicates of the
// sockets. Start at Open.
//
// The supervisor opens a Group, calls Listen when workers are ready, and Steer to direct new connections away from
// slots without a thread. locality.go matches slots with the receive queues of the host.
package listen

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

// Backlog is the length of the accept queue per slot. The kernel limits it to
// net.core.somaxconn.
const Backlog = 16384

// Endpoint is a TCP or UDP address.
type Endpoint struct {
	Bind      netip.AddrPort
	Datagrams bool // UDP, else TCP
}

// Group is a bound address: a SO_REUSEPORT group with one socket per slot. The BPF program in steering.go relies on the
// kernel listing the sockets in slot order. To preserve that order, sockets are added and removed only at the end.
type Group struct {
	Name   netip.AddrPort // as configured
	Actual netip.AddrPort // with the assigned port if the configured one is 0
	FDs    []int          // by slot
	// Live is the argument of the last successful call of Steer: it is true for each slot that may get new connections.
	// If Live is nil, the kernel's own hash selects the slot.
	Live    []bool
	ByQueue bool // the attached program selects slots by receive queue

	Congestion    string // congestion control algorithm; "" before SetCongestionControl
	congestionKey string // the congestion_control value that selected Congestion

	byQueue []unix.SockFilter // the last queueProgram that Steer tried to attach
}

// Open binds one socket per slot, without listening. It binds the first socket without SO_REUSEPORT, so that the bind
// fails if another program uses the port. Otherwise two lbd instances of the same user could silently share the port,
// and each would get half of the connections.
//
// The new address may overlap with this node's own sockets. The argument `ours` holds their inodes.
func Open(name netip.AddrPort, slots int, ours map[uint64]bool) (*Group, error) {
	g := &Group{Name: name, Actual: name}
	first, err := bindFirst(Endpoint{Bind: name}, ours)
	if errors.Is(err, unix.EAFNOSUPPORT) && name.Addr() == netip.IPv6Unspecified() {
		// The kernel has no IPv6, so "any address" means any IPv4 address.
		first, err = bindFirst(Endpoint{Bind: netip.AddrPortFrom(netip.IPv4Unspecified(), name.Port())}, ours)
	}
	if err != nil {
		return nil, err
	}
	g.FDs = append(g.FDs, first)
	g.Actual, err = LocalAddr(first)
	if err == nil {
		err = g.Grow(slots)
	}
	if err != nil {
		g.Close()
		return nil, err
	}
	return g, nil
}

// Grow binds more sockets until the group has the given number of slots.
func (g *Group) Grow(slots int) error {
	for len(g.FDs) < slots {
		fd, err := BindSocket(Endpoint{Bind: g.Actual}, true)
		if err != nil {
			return ExplainBind(Endpoint{Bind: g.Actual}, err)
		}
		g.FDs = append(g.FDs, fd)
		if g.Congestion != "" {
			_ = setCongestion(fd, g.Congestion) // ignore errors: the same call succeeded on the other sockets
		}
	}
	return nil
}

// Listen calls listen(2) on the sockets in g.FDs[from:].
func (g *Group) Listen(from int) error {
	for _, fd := range g.FDs[from:] {
		if err := unix.Listen(fd, Backlog); err != nil {
			return ExplainBind(Endpoint{Bind: g.Actual}, err)
		}
	}
	return nil
}

// Repair makes the sockets in g.FDs[:slots] listen again, and reports whether any had stopped. If one process calls
// shutdown(2) on a shared socket, the socket stops listening in all processes. The kernel then reorders the group, so
// Repair restarts the later sockets as well, which resets the connections in their queues. The caller must call Steer
// again.
func (g *Group) Repair(slots int) (stopped bool, err error) {
	fds := g.FDs[:min(slots, len(g.FDs))]
	from := slices.IndexFunc(fds, func(fd int) bool {
		on, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
		return err == nil && on == 0
	})
	if from < 0 {
		return false, nil
	}
	// The steering program must be attached again, because the kernel drops it when the group's last socket stops.
	g.Live = nil
	for _, fd := range fds[from:] {
		disconnect(fd)
	}
	_, address := sockaddr(g.Actual)
	for _, fd := range fds[from:] {
		// Set SO_REUSEPORT again, because another process may have cleared it. Bind again too, because shutdown(2)
		// releases the port if the kernel had chosen it.
		_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1)
		_ = unix.Bind(fd, address)
		err = cmp.Or(err, unix.Listen(fd, Backlog))
	}
	if err != nil {
		return true, ExplainBind(Endpoint{Bind: g.Actual}, err)
	}
	return true, nil
}

// disconnect puts a TCP socket into the closed state, whatever state it is in, by calling connect(2) with AF_UNSPEC.
// shutdown(2) would not do. If the socket is already closed, shutdown(2) flags it as shut down. Connections accepted
// later would inherit that flag, and could read nothing.
func disconnect(fd int) {
	to := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	// Ignore the error. Repair notices it when listen(2) fails, and for Shrink the socket still ends with its last descriptor.
	_, _, _ = unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&to)), unsafe.Sizeof(to))
}

// Shrink closes sockets, last first, until only the given number of slots remains. The sockets stop listening in all
// processes at once, which resets the connections in their queues.
//
// Closing the descriptors would not be enough. A busy worker may close its duplicates much later, and until then the
// kernel would queue connections that nobody accepts.
func (g *Group) Shrink(slots int) {
	for len(g.FDs) > slots {
		last := len(g.FDs) - 1
		disconnect(g.FDs[last])
		unix.Close(g.FDs[last])
		g.FDs = g.FDs[:last]
		g.Live = nil // the attached steering program was built for a different number of slots
	}
}

// Close closes all sockets of the group, as Shrink does.
func (g *Group) Close() { g.Shrink(0) }

// Release closes only this process's descriptors. The sockets listen for as long as a worker has them.
func (g *Group) Release() {
	for _, fd := range g.FDs {
		unix.Close(fd)
	}
	g.FDs, g.Live = nil, nil
}

// bindFirst binds the socket that tests whether the port is free.
func bindFirst(name Endpoint, ours map[uint64]bool) (int, error) {
	fd, err := BindSocket(name, false)
	if errors.Is(err, unix.EADDRINUSE) && onlyOurs(name, ours) {
		// Only this node's own sockets are in the way, so retry with SO_REUSEPORT. For example, a listener on [::]:80
		// prevents binding 192.0.2.1:80 without that option.
		fd, err = BindSocket(name, true)
	}
	if err != nil {
		return -1, ExplainBind(name, err)
	}
	// The port is free, so turn this socket into the group's first member; SO_REUSEPORT can be set after the bind.
	// Closing the socket and binding a new one would leave the port unreserved for a moment.
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1); err != nil {
		unix.Close(fd)
		return -1, fmt.Errorf("share %s between slots: %w", name.Bind, err)
	}
	return fd, nil
}

// BindSocket opens and binds a TCP or UDP socket. It uses plain TCP rather than MPTCP, because MPTCP sockets do not
// work in a BPF sockmap.
func BindSocket(name Endpoint, reuse bool) (int, error) {
	family, address := sockaddr(name.Bind)
	kind, protocol := unix.SOCK_STREAM, unix.IPPROTO_TCP
	if name.Datagrams {
		kind, protocol = unix.SOCK_DGRAM, unix.IPPROTO_UDP
	}
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, protocol)
	if err != nil {
		return -1, err
	}
	if err = prepareSocket(fd, family, name, reuse); err == nil {
		err = unix.Bind(fd, address)
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

func prepareSocket(fd, family int, name Endpoint, reuse bool) error {
	set := func(level, option, value int) error { return unix.SetsockoptInt(fd, level, option, value) }
	errs := []error{set(unix.SOL_IP, unix.IP_FREEBIND, 1)} // allows binding a VIP that is not on any interface
	if name.Datagrams {
		enlargeBuffers(fd)
	} else {
		// SO_REUSEADDR lets the bind succeed despite connections in TIME_WAIT. Set it only for TCP, because for UDP it
		// would let other programs share the port.
		errs = append(errs, set(unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
		loop.PrepareListener(fd) // clients may connect before a worker has the socket
	}
	if reuse {
		errs = append(errs, set(unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
	}
	if family == unix.AF_INET6 {
		only := 1
		if name.Bind.Addr().IsUnspecified() {
			only = 0 // [::] includes IPv4
		}
		errs = append(errs, set(unix.SOL_IPV6, unix.IPV6_V6ONLY, only), set(unix.SOL_IPV6, unix.IPV6_FREEBIND, 1))
	}
	return errors.Join(errs...)
}

// datagramBuffer is the size of the buffers of a UDP socket. All connections of a slot share them.
const datagramBuffer = 7 << 20

// enlargeBuffers sets the buffers of a UDP socket. Without CAP_NET_ADMIN, net.core.rmem_max and
// wmem_max limit them.
func enlargeBuffers(fd int) {
	for _, options := range [][2]int{{unix.SO_RCVBUFFORCE, unix.SO_RCVBUF}, {unix.SO_SNDBUFFORCE, unix.SO_SNDBUF}} {
		if unix.SetsockoptInt(fd, unix.SOL_SOCKET, options[0], datagramBuffer) != nil {
			// This call never fails. The kernel silently caps the size instead.
			_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, options[1], datagramBuffer)
		}
	}
}

func sockaddr(name netip.AddrPort) (int, unix.Sockaddr) {
	addr := name.Addr().Unmap()
	if addr.Is4() {
		return unix.AF_INET, &unix.SockaddrInet4{Port: int(name.Port()), Addr: addr.As4()}
	}
	sa := &unix.SockaddrInet6{Port: int(name.Port()), Addr: addr.As16()}
	if zone := addr.Zone(); zone != "" {
		sa.ZoneId = zoneIndex(zone)
	}
	return unix.AF_INET6, sa
}

func zoneIndex(zone string) uint32 {
	if n, err := strconv.ParseUint(zone, 10, 32); err == nil {
		return uint32(n)
	}
	text, err := os.ReadFile("/sys/class/net/" + zone + "/ifindex")
	if err != nil {
		return 0
	}
	n, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 32)
	return uint32(n)
}

// LocalAddr returns the address of a bound IPv4 or IPv6 socket.
func LocalAddr(fd int) (netip.AddrPort, error) {
	sa, err := unix.Getsockname(fd)
	if err != nil {
		return netip.AddrPort{}, err
	}
	switch sa := sa.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(sa.Addr), uint16(sa.Port)), nil
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(sa.Addr), uint16(sa.Port)), nil
	}
	return netip.AddrPort{}, errors.New("not an internet socket")
}

// Waiting returns the number of connections in the accept queue of a socket.
func Waiting(fd int) int {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return 0
	}
	return int(info.Unacked)
}

// Inode identifies a socket in /proc.
func Inode(fd int) uint64 {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return 0
	}
	return st.Ino
}

// ExplainBind adds the cause and a suggested fix to a bind error. It names the process that uses the port, or the
// missing privilege.
func ExplainBind(at Endpoint, err error) error {
	name, flag := at.Bind.String(), "t"
	if at.Datagrams {
		name, flag = name+"/udp", "u"
	}
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		if who := portOwners(at); who != "" {
			return fmt.Errorf("bind %s: in use by %s", name, who)
		}
		return fmt.Errorf("bind %s: in use by another process (as root, find it with: ss -l%snp 'sport = %d')", name, flag, at.Bind.Port())
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("bind %s: %w: ports below %d require privileges: run lbd as root, "+
			"run setcap cap_net_bind_service=+ep %s, or choose another port; "+
			"a container needs --sysctl net.ipv4.ip_unprivileged_port_start=0",
			name, err, unprivilegedPort(), executable())
	}
	return fmt.Errorf("bind %s: %w", name, err)
}

func unprivilegedPort() int {
	text, err := os.ReadFile("/proc/sys/net/ipv4/ip_unprivileged_port_start")
	if err != nil {
		return 1024
	}
	n, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return 1024
	}
	return n
}

func executable() string {
	path, err := os.Executable()
	if err != nil {
		return "lbd"
	}
	return path
}
