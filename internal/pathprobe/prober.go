// Package pathprobe tests whether the backends of L4 services receive the packets that a node forwards to them.
package pathprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// A Prober tests whether backends receive the packets of services without NAT. It sends a SYN to the VIP the same
// way as bpf/service.h, either through a tunnel or to the backend's MAC address, and waits for the reply. The test
// therefore needs no support from the backend, and works with any method of decapsulation. For NAT, see probeNAT.
//
// Probes use packet sockets, because the VIP is a local address of the node. With a normal socket, the SYN would never
// leave the node, and the kernel would drop a reply that came from the VIP.
//
// The zero value is usable, and opens its sockets on first use. Probe may be called concurrently.
type Prober struct {
	routes   probeRoutes
	refusals refusals
	done     sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	sockets []*os.File // receive replies, one for each IP version; the first one also sends
	// Each probe has a 32-bit ID, called its token. All tokens of this Prober begin with these 16 bits, which lets
	// the socket filters recognise replies.
	mark    uint16
	serial  uint16
	waiting map[uint16]chan probeReply // keyed by portOf(token)
	closed  bool
}

// ErrNotProbed means that this node cannot send a probe. The error implies nothing about the backend.
var ErrNotProbed = errors.New("not probed")

// probeRepeat is the time after which a probe is sent again. Repeating makes up for a lost packet, or a next hop that
// was still being resolved.
const probeRepeat = 200 * time.Millisecond

// A probe of a UDP port sends a datagram, then a SYN and an echo request. If the port is closed, the datagram causes a
// "port unreachable". The other replies can overtake that error, because they may use different queues. So after the
// first reply, the probe waits another refusalDelay for the error.
const refusalDelay = 50 * time.Millisecond

// Probe sends a probe along path and describes the reply. If ctx ends without a reply, the error gives the likely
// cause.
func (p *Prober) Probe(ctx context.Context, path steering.BackendPath) (detail string, err error) {
	if path.IsNAT() {
		return p.probeNAT(ctx, path)
	}
	token, replies, err := p.begin()
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrNotProbed, err)
	}
	defer p.end(token)
	probe := newPathProbe(path, token)
	if p.refusals.holds(path, time.Now()) {
		return "", probe.refusal()
	}
	repeat := time.NewTicker(probeRepeat)
	defer repeat.Stop()
	for {
		probe.probeRoute, err = p.routes.find(path)
		if errors.Is(err, ErrNotProbed) {
			return "", err
		}
		if err == nil && probe.local {
			return "the backend is on this node", nil
		}
		if err == nil {
			err = p.send(probe.probeRoute, probe.requests()...)
		}
		if r, ok := probe.await(ctx, replies, repeat.C); ok {
			detail, err = p.judge(ctx, probe, r, replies)
			p.refusals.record(path, err != nil && probe.sendsDatagram(), time.Now())
			return detail, err
		}
		if ctx.Err() != nil {
			return "", cmp.Or(err, probe.silence())
		}
	}
}

// await returns the next reply to the probe. It gives up when the timer channel fires or ctx ends.
func (p pathProbe) await(ctx context.Context, replies <-chan probeReply, until <-chan time.Time) (probeReply, bool) {
	for {
		select {
		case r := <-replies:
			if p.matches(r) {
				return r, true
			}
		case <-until:
			return probeReply{}, false
		case <-ctx.Done():
			return probeReply{}, false
		}
	}
}

// matches reports whether a reply that arrived at the probe's port belongs to the probe.
func (p pathProbe) matches(r probeReply) bool {
	if r.protocol == unix.IPPROTO_UDP {
		return r.from == p.VIP.Addr && r.server == p.VIP.Port
	}
	return r.from == p.VIP.Addr && r.token == p.token
}

// judge returns the result for a reply, and closes the half-open connection at the backend.
func (p *Prober) judge(ctx context.Context, probe pathProbe, r probeReply, more <-chan probeReply) (detail string, err error) {
	late := time.After(refusalDelay)
	for ok := true; ok; r, ok = probe.await(ctx, more, late) {
		if r.flags&ippacket.SYN != 0 {
			_ = p.send(probe.probeRoute, probe.reset()) // if the reset is lost, the connection expires
		}
		if r.refused || r.flags&ippacket.RST != 0 && probe.needsListener() {
			return "", probe.refusal()
		}
		if !probe.sendsDatagram() {
			break
		}
	}
	return probe.Replied(), nil
}

// sendsDatagram reports whether the probe tests a UDP port.
func (p pathProbe) sendsDatagram() bool { return p.VIP.Protocol == terms.UDP && p.VIP.Port != 0 }

// needsListener reports whether the probe goes to the TCP port that clients use. Such a probe succeeds only if a server
// listens on that port. For any other probe, every reply counts as a success, because even an RST shows that the
// backend receives packets for the VIP.
func (p pathProbe) needsListener() bool { return p.VIP.Protocol == terms.TCP && p.VIP.Port != 0 }

// refusal returns the error for a closed port.
func (p pathProbe) refusal() error {
	return fmt.Errorf("%w by %s: the server must listen on %s, or on all addresses",
		unix.ECONNREFUSED, p.Forward, netip.AddrPortFrom(p.VIP.Addr, p.VIP.Port))
}

// silence returns the error for a probe without a reply.
func (p pathProbe) silence() error {
	flags := fmt.Sprintf("--vip %s --from %s", p.VIP.Addr, p.source)
	if p.Forward == "l2" {
		flags = fmt.Sprintf("--vip %s", p.VIP.Addr)
	}
	return fmt.Errorf("no reply from %s by %s: the backend does not run lbd agent %s, or the packets are filtered",
		p.VIP.Addr, p.Forward, flags)
}

// begin returns the token of a new probe, and the channel for its replies.
func (p *Prober) begin() (token uint32, replies chan probeReply, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return 0, nil, os.ErrClosed
	}
	if p.sockets == nil {
		if err := p.open(); err != nil {
			return 0, nil, fmt.Errorf("open a packet socket, which needs CAP_NET_RAW: %w", err)
		}
	}
	for range probePorts {
		p.serial++
		token = uint32(p.mark)<<16 | uint32(p.serial)
		if p.waiting[portOf(token)] == nil {
			replies = make(chan probeReply, 4) // room for a reply to each packet of the probe
			p.waiting[portOf(token)] = replies
			return token, replies, nil
		}
	}
	return 0, nil, fmt.Errorf("%d probes are in progress", probePorts)
}

func (p *Prober) end(token uint32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.waiting, portOf(token))
}

func (p *Prober) open() error {
	p.mark, p.waiting = uint16(rand.Uint32()), map[uint16]chan probeReply{}
	four, err := replySocket(unix.ETH_P_IP, replyFilter4(p.mark))
	if err != nil {
		return err
	}
	six, err := replySocket(unix.ETH_P_IPV6, replyFilter6(p.mark))
	if err != nil {
		return errors.Join(err, four.Close())
	}
	p.sockets = []*os.File{four, six}
	for _, s := range p.sockets {
		p.done.Go(func() { p.runReplies(s) })
	}
	return nil
}

// replySocket returns a socket for the IP packets that arrive at any interface and pass the filter.
func replySocket(etherType uint16, filter []unix.SockFilter) (*os.File, error) {
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: netdev.NetworkOrder(etherType)})
	}
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "probes"), nil
}

// runReplies passes replies to their probes until the socket closes.
func (p *Prober) runReplies(socket *os.File) {
	packet := make([]byte, replyBytes)
	for {
		n, err := socket.Read(packet)
		if errors.Is(err, os.ErrClosed) {
			return
		}
		r, ok := parseProbeReply(packet[:n])
		if !ok {
			continue
		}
		p.mu.Lock()
		select {
		case p.waiting[r.port] <- r:
		default: // the probe has ended, or already has its replies
		}
		p.mu.Unlock()
	}
}

// send sends IP packets to the next hop. The kernel adds the link-layer header.
func (p *Prober) send(route probeRoute, packets ...[]byte) error {
	raw, err := p.sockets[0].SyscallConn()
	if err != nil {
		return err
	}
	to := &unix.SockaddrLinklayer{Ifindex: route.ifindex, Halen: uint8(len(route.mac)), Protocol: netdev.NetworkOrder(unix.ETH_P_IP)}
	copy(to.Addr[:], route.mac)
	for _, packet := range packets {
		if packet[0]>>4 == 6 {
			to.Protocol = netdev.NetworkOrder(unix.ETH_P_IPV6)
		}
		var failed error
		if err := errors.Join(raw.Control(func(fd uintptr) { failed = unix.Sendto(int(fd), packet, 0, to) }), failed); err != nil {
			return fmt.Errorf("send the probe: %w", err)
		}
	}
	return nil
}

// Close closes the sockets. Later probes fail with ErrNotProbed.
func (p *Prober) Close() (err error) {
	p.mu.Lock()
	p.closed = true
	for _, s := range p.sockets {
		err = errors.Join(err, s.Close())
	}
	p.mu.Unlock()
	p.done.Wait()
	return err
}

// probeReply is a SYN-ACK, an RST, an echo reply, a datagram, or "port unreachable" for a datagram.
type probeReply struct {
	protocol byte       // protocol of the request
	from     netip.Addr // the destination of the request
	port     uint16     // source port of the probe
	token    uint32     // not set for UDP
	flags    byte       // TCP flags
	mss      int        // the MSS option of a SYN-ACK, or 0
	server   uint16     // destination port of the probe; set only for UDP
	refused  bool
	payload  []byte
}
