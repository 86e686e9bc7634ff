package l4

import (
	"math"
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/golden"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A virtualClock replaces the kernel timer that writes the time of a rig's programs.
type virtualClock struct {
	*rig
	tick uint64 // the result of flow_time
}

// atTwoTimes runs a test at some tick, and again so that the 24 bits of the flow table wrap around within its first timeout.
func atTwoTimes(t *testing.T, test func(t *testing.T, node *virtualClock)) {
	for name, tick := range map[string]uint64{"before the wrap-around": 1 << 23, "across the wrap-around": 1<<24 - 10} {
		t.Run(name, func(t *testing.T) { test(t, newVirtualClock(t, tick)) })
	}
}

func newVirtualClock(t *testing.T, tick uint64) *virtualClock {
	c := &virtualClock{newRig(t, edge1), tick}
	t.Cleanup(func() {
		if err := c.startClock(); err != nil { // for the next test with this kernel
			t.Error(err)
		}
	})
	c.advance(0) // the update of the map stops its timer, which may overwrite this first value
	c.advance(0)
	return c
}

// advance moves the clock by FlowTicks. The next hops of backends stay valid.
func (c *virtualClock) advance(ticks int) {
	c.tick += uint64(ticks)
	if err := c.Clock.Put(uint32(0), bpf.Clock{Now: (c.tick - 1) * uint64(bpf.FlowTick)}); err != nil {
		c.t.Fatal(err)
	}
	for n := range c.have.backends {
		b := c.loadBackend(n)
		b.ValidUntil = math.MaxInt64
		c.storeBackend(n, b)
	}
}

func TestTheFlowTableKeepsASilentConnectionForThreeHours(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	atTwoTimes(t, func(t *testing.T, node *virtualClock) {
		const timeout = 10000 // CONNECTION_TIMEOUT
		f := newFarm(t, b1, b2)
		f.serve(node.rig, 0)
		node.advance(0)
		f.open(node.rig, 1)
		f.serve(node.rig, 1)
		for i, step := range []struct{ silence, queries int }{{0, 1}, {timeout, 0}, {timeout, 0}, {timeout + 1, 1}, {timeout, 0}} {
			node.advance(step.silence)
			f.queries = 0
			if host, _, reason := f.send(node.rig, to(web4, 1, "A")); host != 0 || f.queries != step.queries {
				t.Errorf("step %d: host %d (%s) after %d queries, want host 0 after %d", i, host, reason, f.queries, step.queries)
			}
		}
	})
}

// keptClient returns a function that reports whether a client still has its backend, which new clients do not get.
func keptClient(node *virtualClock, timeout time.Duration) func() bool {
	s := service(web4, "ipip", b1)
	s.ByClient, s.AffinityTimeout = true, timeout
	kept := func() bool { return node.backendOf(to(web4, 1, "A")) == b1 }
	node.serve(s)
	node.advance(0)
	kept()
	s.Backends = service(web4, "ipip", b1, b2).Backends
	s.Backends[0].Weight, s.Backends[0].TakesNew, s.Backends[0].KeepsClients = 0, false, true
	node.serve(s)
	return kept
}

func TestAClientKeepsItsBackendForTheLongestAffinityTimeout(t *testing.T) {
	t.Parallel()
	atTwoTimes(t, func(t *testing.T, node *virtualClock) {
		const timeout = 18 * time.Hour
		kept := keptClient(node, timeout)
		node.advance(int(timeout / bpf.FlowTick))
		if !kept() {
			t.Error("the client lost its backend before the timeout")
		}
		node.advance(int(timeout/bpf.FlowTick) + 2)
		if kept() {
			t.Error("the client has its backend after the timeout")
		}
	})
}

// A CPU reads the clock, the clock ticks, and another CPU uses the entry of the same client before the first one reads it.
func TestAnEntryOfTheNextTickHasNotExpired(t *testing.T) {
	t.Parallel()
	atTwoTimes(t, func(t *testing.T, node *virtualClock) {
		kept := keptClient(node, time.Minute)
		node.advance(-1)
		if !kept() {
			t.Error("the client lost its backend")
		}
	})
}

// The program of NAT reads the kernel's clock itself, so the test moves the ends of the entries.
func TestASilentNATConnectionEndsAfterTwoHoursAndFourMinutes(t *testing.T) {
	t.Parallel()
	const timeout = 2*time.Hour + 4*time.Minute
	c := golden.Must(config.Parse([]byte(`{fastpath: {interfaces: [eth0]}, services: {s: {bind: "192.0.2.10:8443", forward: nat, pool: p}}, pools: {p: {backends: ["10.1.0.1:8080"]}}}`), config.Options{}))
	r := newNATRigWith(t, web4, c.Services[0].Idle())
	r.segment(1, 0, "S", 100, 0)
	r.segment(1, 2000, "SA", 500, 101)
	r.segment(1, 0, "A", 101, 501)
	for _, silence := range []time.Duration{timeout - time.Minute, timeout - time.Minute, timeout + time.Second} {
		eachEntry(r.d.flows.table, func(key *bpf.NATTuple, e *bpf.NATEntry) {
			e.Expires -= min(e.Expires, uint64(silence))
			r.d.flows.table.Put(key, e)
		})
		r.d.flows.sweep()
		reply := tcp(8080, 2000, "A")
		reply.Seq, reply.Ack = 501, 101
		sent := r.translate(frame(eth(v4), ip4(b1, src4.String(), layers.IPProtocolTCP), reply))
		if (sent != nil) != (silence < timeout) {
			t.Errorf("after %s of silence, %d bytes reach the client", silence, len(sent))
		}
	}
}
