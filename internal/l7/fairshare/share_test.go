package fairshare

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// client returns the client with a connection from port at 10.0.0.host.
func client(host, port int) Client {
	return Of(netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(host)}), uint16(port)))
}

func drain(q *Queue[string]) string {
	var all []string
	for e := q.Pop(0); e != nil; e = q.Pop(0) {
		all = append(all, e.Value)
	}
	return strings.Join(all, " ")
}

func TestAClientIsAnIPv4AddressOrAnIPv6Network(t *testing.T) {
	for addr, want := range map[string]string{
		"192.0.2.1": "192.0.2.1", "::ffff:192.0.2.1": "192.0.2.1", "2001:db8:1:2:3::4": "2001:db8:1:2::", "fe80::1%eth0": "fe80::",
	} {
		if got := Network(netip.MustParseAddr(addr)); got.String() != want {
			t.Errorf("%s: got %s, want %s", addr, got, want)
		}
	}
}

func TestNetworksAndTheirConnectionsTakeTurns(t *testing.T) {
	var q Queue[string]
	for _, name := range strings.Fields("a1x a1y a1z a2x a3x b1x b1y c1x") {
		if e, _ := q.Add(name, client(int(name[0]), int(name[1])), 100); name == "a3x" {
			q.Remove(e)
			q.Remove(e)
		}
	}
	if got, want := drain(&q), "a1x b1x c1x a2x b1y a1y a1z"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if len(q.networks)+len(q.connections) > 0 {
		t.Errorf("an empty queue has the clients %v and %v", q.networks, q.connections)
	}
}

func TestAFullQueueDropsTheNewestEntryOfTheLargestClient(t *testing.T) {
	var q Queue[string]
	var dropped []string
	for _, name := range strings.Fields("a1v a1w a1x a1y a1z a2x b1x b2x b3x c1x") {
		if _, e := q.Add(name, client(int(name[0]), int(name[1])), 4); e != nil {
			dropped = append(dropped, e.Value)
		}
	}
	if got, want := strings.Join(dropped, " "), "a1z a1y a1x a1w b3x b2x"; got != want {
		t.Errorf("dropped %s, want %s", got, want)
	}
}

func TestAQueueReusesItsMemory(t *testing.T) {
	var q Queue[int]
	var e Entry[int]
	if n := testing.AllocsPerRun(100, func() { q.Push(&e, client(1, 1), 0); q.Pop(0) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestAnEmptyQueueKeepsABoundedNumberOfNodes(t *testing.T) {
	var q Queue[string]
	for port := range 2 * maxFree {
		q.Push(new(Entry[string]), client(1, port), 0)
	}
	drain(&q)
	if len(q.free) != maxFree {
		t.Errorf("the queue keeps %d nodes, want %d", len(q.free), maxFree)
	}
}

func TestAGateServesAClientBesideOneThatFillsIt(t *testing.T) {
	const places = 4
	g := NewGate(1, places)
	g.Acquire(t.Context(), client(1, 1))
	greedy, other := make(chan error, places), make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	for range places {
		go func() { greedy <- g.Acquire(ctx, client(1, 1)) }()
	}
	poll.Until(time.Minute, time.Millisecond, func() bool { _, n := g.Load(); return n == places })
	if err := g.Acquire(ctx, client(1, 1)); err != ErrFull {
		t.Fatalf("got %v above the limit", err)
	}
	go func() { other <- g.Acquire(t.Context(), client(2, 1)) }()
	if err := <-greedy; err != ErrFull {
		t.Fatalf("the preempted waiter got %v", err)
	}
	for _, next := range []chan error{greedy, other} {
		g.Release()
		if err := <-next; err != nil {
			t.Fatal(err)
		}
	}
	cancel()
	for range places - 2 {
		if err := <-greedy; err != context.Canceled {
			t.Errorf("a cancelled waiter got %v", err)
		}
	}
	g.Release()
	if used, waiting := g.Load(); used+waiting > 0 {
		t.Errorf("%d slots and %d waiters remain", used, waiting)
	}
}

func TestACounterHasAReserveForClientsWithFewUses(t *testing.T) {
	const limit = 256
	var n Counter
	var granted []Client
	take := func(c Client) (got int) {
		for ; n.Acquire(c, limit); got++ {
			granted = append(granted, c)
		}
		return got
	}
	if got := take(client(1, 1)); got != limit {
		t.Errorf("a single client gets %d uses", got)
	}
	if got := take(client(1, 2)); got != 1 {
		t.Errorf("another connection of its network gets %d uses", got)
	}
	for host := 2; host < 255; host++ {
		if take(client(host, 1)) == 0 && host <= 51 {
			t.Errorf("network %d gets no use", host)
		}
	}
	if n.Load() != 2*limit {
		t.Errorf("all clients have %d uses", n.Load())
	}
	for _, c := range granted {
		n.Release(c)
	}
	if n.Load()+len(n.networks)+len(n.connections) > 0 {
		t.Errorf("%d uses remain: %v, %v", n.Load(), n.networks, n.connections)
	}
}

func TestAConnectionCanKeepItsOrderWhileTheNewestGoFirst(t *testing.T) {
	var q Queue[string]
	for _, name := range strings.Fields("a1x b1x b1y b1z") {
		e := &Entry[string]{Value: name}
		q.PushFront(e, client(int(name[0]), int(name[1])), 0)
		e.MoveBehindOwn()
	}
	if got, want := drain(&q), "b1x a1x b1y b1z"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
