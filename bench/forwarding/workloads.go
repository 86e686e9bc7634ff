package main

import (
	"errors"
	"io"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/l4test"
)

const (
	batch        = 64 // flows that send at once, which is also the most that one poll of an interface handles
	messageBytes = 100
	bulkBytes    = 64 << 10
	manyFlows    = 100_000
)

// A workload keeps a path busy until a deadline, and returns how many of its units have passed the node. It runs in the
// client's namespace.
type workload struct {
	name        string
	prepare     func(*path) error // runs before each round, outside the measurement; may be nil
	run         func(p *path, until time.Time) (int, error)
	subjects    []subject
	leavesFlows bool // the node still has to remove flows when it has ended

	// The most CPU time that nat may need, as a multiple of the time of nftables.
	likeCard, onVeths float64
}

var (
	translators = []subject{nat, natBefore, nftables}
	forwarders  = append([]subject{gue, bareXDP, routing}, translators...)
	everybody   = append([]subject{haproxy}, forwarders...)
)

// The last workload leaves its flows in the tables for minutes.
var workloads = []workload{
	{name: "a UDP packet, one way", run: (*path).sendDatagrams, subjects: forwarders, likeCard: 0.25, onVeths: 0.85},
	{name: "a TCP packet and its reply", run: exchangeMessages(vip), subjects: everybody, likeCard: 0.25, onVeths: 0.85},
	{name: "the same over IPv6", run: exchangeMessages(vip6), subjects: translators, likeCard: 0.25, onVeths: 0.85},
	{name: "64 KiB of a download", run: transfer(downloadPort, readFull), subjects: forwarders[1:], likeCard: 1, onVeths: 1.14},
	{name: "64 KiB of an upload", run: transfer(uploadPort, (*os.File).Write), subjects: forwarders[1:], likeCard: 1, onVeths: 1.14},
	{name: "a new connection with one exchange", run: (*path).openConnections, subjects: everybody, leavesFlows: true, likeCard: 0.5, onVeths: 1},
	{
		name: "a UDP packet of one of 100 000 flows", prepare: (*path).openManyFlows, run: (*path).sendInManyFlows,
		subjects: translators, likeCard: 0.25, onVeths: 0.85,
	},
}

// flows is a batch of sockets of the client.
type flows []*os.File

func (p *path) openFlows(n, kind int, address string, port int) (all flows, err error) {
	for range n {
		fd, err := p.open(kind, address, port)
		if err != nil {
			all.close()
			return nil, err
		}
		all = append(all, os.NewFile(uintptr(fd), "a connection to the VIP"))
	}
	return all, nil
}

func (all flows) close() {
	for _, f := range all {
		f.Close()
	}
}

func (all flows) send() error {
	for _, f := range all {
		f.SetDeadline(time.Now().Add(5 * time.Second))
		if _, err := f.Write(make([]byte, messageBytes)); err != nil {
			return err
		}
	}
	return nil
}

func (all flows) exchange() error {
	err := all.send()
	for i := 0; i < len(all) && err == nil; i++ {
		_, err = io.ReadFull(all[i], make([]byte, messageBytes))
	}
	return err
}

// visit opens n connections at once, exchanges a message on each, and closes them.
func (p *path) visit(n int) error {
	all, err := p.openFlows(n, unix.SOCK_STREAM, vip, echoPort)
	if err != nil {
		return err
	}
	defer all.close()
	return all.exchange()
}

func (p *path) openConnections(until time.Time) (n int, err error) {
	for ; err == nil && time.Now().Before(until); n += batch {
		err = p.visit(batch)
	}
	return n, err
}

func exchangeMessages(address string) func(*path, time.Time) (int, error) {
	return func(p *path, until time.Time) (n int, err error) {
		all, err := p.openFlows(batch, unix.SOCK_STREAM, address, echoPort)
		defer all.close()
		for ; err == nil && time.Now().Before(until); n += batch {
			err = all.exchange()
		}
		return n, err
	}
}

// transfer moves data over four connections. The unit is what the node has passed on, because some data waits in sockets.
func transfer(port int, move func(*os.File, []byte) (int, error)) func(*path, time.Time) (int, error) {
	return func(p *path, until time.Time) (int, error) {
		before, errBefore := p.received()
		all, err := p.openFlows(4, unix.SOCK_STREAM, vip, port)
		for i, b := 0, make([]byte, bulkBytes); err == nil && time.Now().Before(until); i++ {
			all[i%len(all)].SetDeadline(time.Now().Add(5 * time.Second))
			_, err = move(all[i%len(all)], b)
		}
		all.abort()
		after, errAfter := p.received()
		return int(after.RxBytes-before.RxBytes) / bulkBytes, errors.Join(errBefore, err, errAfter)
	}
}

func readFull(f *os.File, b []byte) (int, error) { return io.ReadFull(f, b) }

// abort closes the connections without sending what they have left.
func (all flows) abort() {
	for _, f := range all {
		_ = unix.SetsockoptLinger(int(f.Fd()), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}
	all.close()
}

// received returns the packets and bytes that have arrived at the backend and the client.
func (p *path) received() (sum netlink.LinkStatistics, err error) {
	for name, host := range map[string]*l4test.Namespace{p.name + "b": p.backend, p.name + "c": p.client} {
		err = errors.Join(err, host.Do(func() error {
			l, err := netlink.LinkByName(name)
			if err == nil {
				sum.RxPackets, sum.RxBytes = sum.RxPackets+l.Attrs().Statistics.RxPackets, sum.RxBytes+l.Attrs().Statistics.RxBytes
			}
			return err
		}))
	}
	return sum, err
}

// countDatagrams calls send for each batch, and counts the packets that arrive.
func (p *path) countDatagrams(until time.Time, send func() error) (int, error) {
	before, err := p.received()
	for err == nil && time.Now().Before(until) {
		err = send()
		time.Sleep(time.Microsecond) // lets the node run
	}
	after, errAfter := p.received()
	return int(after.RxPackets - before.RxPackets), errors.Join(err, errAfter)
}

func (p *path) sendDatagrams(until time.Time) (int, error) {
	all, err := p.openFlows(batch, unix.SOCK_DGRAM, vip, sinkPort)
	if err != nil {
		return 0, err
	}
	defer all.close()
	return p.countDatagrams(until, all.send)
}

// openManyFlows sends a datagram in each of the flows, which also keeps them from expiring.
func (p *path) openManyFlows() (err error) {
	for len(p.senders) < manyFlows/clientAddresses {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		p.senders = append(p.senders, fd) // they last as long as this process
	}
	for sent := 0; err == nil && sent < manyFlows; sent += batch {
		err = p.sendToNextFlows()
		time.Sleep(time.Microsecond)
	}
	return err
}

func (p *path) sendInManyFlows(until time.Time) (int, error) {
	return p.countDatagrams(until, p.sendToNextFlows)
}

// sendToNextFlows sends one batch. A flow is a pair of a socket and one of the client's addresses.
func (p *path) sendToNextFlows() (err error) {
	for i := 0; i < batch && err == nil; i++ {
		p.nextFlow = (p.nextFlow + 1) % manyFlows
		socket := p.nextFlow / clientAddresses
		from := unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: clientAddress(p.nextFlow)})
		to := &unix.SockaddrInet4{Addr: netip.MustParseAddr(vip).As4(), Port: sinkPort + socket%sinkPorts}
		err = unix.Sendmsg(p.senders[socket], make([]byte, messageBytes), from, to, 0)
	}
	return err
}
