package l4

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/cilium/ebpf/ringbuf"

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
// between nodes, the inner packet counts. A zero Protocol, Verdict or Reason matches every packet.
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
	d.setCapturing(bpf.NodeCapturing)
	defer d.setCapturing(0)
	for done.Packets < uint64(c.Packets) && err == nil {
		err = readSample(ring, began, &done, add)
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
func readSample(ring *ringbuf.Reader, began uint64, done *Captured, add func(PacketSample) error) error {
	r, err := ring.Read()
	if err != nil {
		return err
	}
	s, err := sampleOf(r.RawSample)
	if err != nil || s.at < began {
		return err
	}
	done.Packets++
	return add(s)
}

// setCapturing tells the BPF programs, through the node's flags, whether a capture is running.
func (d *Datapath) setCapturing(flag uint8) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := d.applied.node
	n.Flags = n.Flags&^bpf.NodeCapturing | flag
	d.kernel.storeNode(n)
	d.applied.node = n
}
