package l4

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/cilium/ebpf/ringbuf"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/terms"
)

// Bounds of a capture.
const (
	MaxCaptured    = 100_000
	MaxCaptureTime = 10 * time.Minute
	MinSnaplen     = 64
)

// A Capture describes which packets to capture. Packets are matched by their original addresses, so for a tunnel packet
// between nodes, the inner packet counts. The replies of a NAT service match the flow of their client. A zero
// Protocol, Verdict or Reason matches every packet.
type Capture struct {
	// Src and Dst select the flow. A zero address or port is a wildcard. ICMP errors sent to Dst match too.
	Src, Dst netip.AddrPort
	Protocol terms.Protocol
	Verdict  string    // drop, pass, tx or redirect
	Reason   lb.Reason // why the verdict was reached
	Packets  int       // maximum, 1 to MaxCaptured
	For      time.Duration
	Snaplen  int // bytes of each packet, MinSnaplen to bpf.SampleBytes
}

// Captured counts the packets that were captured, and the packets that were lost because the ring buffer was full.
type Captured struct{ Packets, Lost uint64 }

// Errors of a capture that callers distinguish.
var (
	ErrNoFastpath = errors.New("the fast path is off, so there are no packets to capture")
	ErrCapturing  = errors.New("another capture is running")
)

// Check returns an error that names the field that is out of bounds.
func (c Capture) Check() error {
	switch {
	case c.Packets < 1 || c.Packets > MaxCaptured:
		return fmt.Errorf("%d packets: the number must be between 1 and %d", c.Packets, MaxCaptured)
	case c.For <= 0 || c.For > MaxCaptureTime:
		return fmt.Errorf("%v: the duration of a capture must be positive and at most %v", c.For, MaxCaptureTime)
	case c.Snaplen < MinSnaplen || c.Snaplen > bpf.SampleBytes:
		return fmt.Errorf("%d bytes of each packet: the number must be between %d and %d", c.Snaplen, MinSnaplen, bpf.SampleBytes)
	case c.Verdict != "" && !slices.Contains(verdicts, c.Verdict):
		return fmt.Errorf("%q is not a verdict: use drop, pass, tx or redirect", c.Verdict)
	case c.Reason != "" && reasonIndex(c.Reason) < 0:
		return fmt.Errorf("%q is not a reason of the fast path", c.Reason)
	}
	return nil
}

func reasonIndex(r lb.Reason) int {
	return slices.IndexFunc(bpf.Reasons, func(of bpf.Reason) bool { return of.Name == string(r) })
}

// filter converts c to the struct that the programs read.
func (c Capture) filter() bpf.Filter {
	f := bpf.Filter{
		Protocol: uint8(c.Protocol), Verdict: uint8(slices.Index(verdicts, c.Verdict) + 1), Reason: uint16(reasonIndex(c.Reason) + 1),
		Bytes: uint32(c.Snaplen), Left: uint64(c.Packets), Until: preciseMonotonic() + uint64(c.For),
	}
	if a := c.Src.Addr(); a.IsValid() && !a.IsUnspecified() {
		f.Src = bpf.AddressOf(a)
	}
	if a := c.Dst.Addr(); a.IsValid() && !a.IsUnspecified() {
		f.Dst = bpf.AddressOf(a)
	}
	binary.BigEndian.PutUint16(f.Sport[:], c.Src.Port())
	binary.BigEndian.PutUint16(f.Dport[:], c.Dst.Port())
	return f
}

// Capture calls add for each matching packet. It stops after c.Packets packets, after the duration c.For, when ctx ends
// or when add fails. The BPF programs enforce the same limits. Only one capture runs at a time.
func (d *Datapath) Capture(ctx context.Context, c Capture, add func(PacketSample) error) (done Captured, err error) {
	if err := c.Check(); err != nil {
		return done, err
	}
	if d.kernel == nil || len(d.Report().Interfaces) == 0 {
		return done, ErrNoFastpath
	}
	if !d.capturing.TryLock() {
		return done, ErrCapturing
	}
	defer d.capturing.Unlock()
	ring, err := ringbuf.NewReader(d.kernel.Captures)
	if err != nil {
		return done, fmt.Errorf("open the ring of captured packets: %w", err)
	}
	defer ring.Close()
	defer context.AfterFunc(ctx, func() { ring.Close() })()
	ring.SetDeadline(time.Now().Add(c.For))

	began, f := preciseMonotonic(), c.filter()
	if err := d.kernel.Filter.Put(uint32(0), f); err != nil {
		return done, fmt.Errorf("write the filter: %w", err)
	}
	targets := d.targetNames()
	d.setCapturing(bpf.NodeCapturing)
	defer d.setCapturing(0)
	for done.Packets < uint64(c.Packets) && err == nil {
		err = readSample(ring, began, targets, &done, add)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, ringbuf.ErrClosed) {
		err = nil
	}
	if d.kernel.Filter.Lookup(uint32(0), &f) == nil {
		done.Lost = f.Lost
	}
	return done, err
}

// readSample waits for a packet and skips any left over from an earlier capture.
func readSample(ring *ringbuf.Reader, began uint64, targets targetNames, done *Captured, add func(PacketSample) error) error {
	r, err := ring.Read()
	if err != nil {
		return err
	}
	s, err := sampleOf(r.RawSample)
	if err != nil || s.at < began {
		return err
	}
	done.Packets++
	s.Target = targets.of(s)
	return add(s)
}

// setCapturing tells the BPF programs, through the node's flags, whether a capture is running.
func (d *Datapath) setCapturing(flag uint8) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setNodeFlag(bpf.NodeCapturing, flag != 0)
}

// targetNames holds what the headers of a sent frame do not tell about its receiver.
type targetNames struct {
	nodes    map[netip.Addr]string
	backends map[uint32]netip.Addr  // by number
	l2       map[[6]byte]netip.Addr // the backends of l2 services, by MAC address
	vips     map[netip.Addr]bool
}

func (d *Datapath) targetNames() targetNames {
	d.mu.Lock()
	defer d.mu.Unlock()
	t := targetNames{map[netip.Addr]string{}, map[uint32]netip.Addr{}, map[[6]byte]netip.Addr{}, map[netip.Addr]bool{}}
	if d.derived != nil {
		for _, m := range d.derived.members {
			t.nodes[m.Address.Unmap()] = m.Name
		}
	}
	for number, b := range d.applied.backends {
		t.backends[number] = b.address.Addr()
		if d.applied.services[b.service].Forward == bpf.ForwardL2 {
			t.l2[d.kernel.loadBackend(number).MACs[0]] = b.address.Addr()
		}
	}
	for _, e := range d.applied.vipTable {
		t.vips[e.Address.Addr()] = true
	}
	return t
}

// of returns where the programs have sent a packet, or "" if they have not sent it.
func (t targetNames) of(s PacketSample) string {
	if s.Reason != terms.XDPUnresolved && bpf.Reasons[reasonIndex(s.Reason)].Verdict != "send" {
		return ""
	}
	var to netip.Addr
	kind, packet := splitFrame(s.sent)
	switch kind {
	case unix.ETH_P_IP:
		to = netip.AddrFrom4([4]byte(packet[16:]))
	case unix.ETH_P_IPV6:
		to = netip.AddrFrom16([16]byte(packet[24:]))
	}
	switch {
	case s.Reason == terms.XDPNAT || s.Reason == terms.XDPNATReply:
		return describePacket(packet, false).to // with the port
	case !to.IsValid() || t.vips[to]:
		return t.ofFrame(s)
	case t.nodes[to] != "":
		return fmt.Sprintf("%s (%s)", to, t.nodes[to])
	}
	return to.String()
}

// ofFrame names the receiver of a frame that has no IP address of it, as in an l2 service.
func (t targetNames) ofFrame(s PacketSample) string {
	mac := [6]byte(s.sent)
	backend, known := t.l2[mac]
	if s.Reason == terms.XDPUnresolved { // the source MAC address ends with the backend's number; see struct mark in links.h
		backend, known = t.backends[uint32(binary.NativeEndian.Uint16(s.sent[10:]))]
	}
	if known {
		return backend.String()
	}
	return net.HardwareAddr(mac[:]).String()
}
