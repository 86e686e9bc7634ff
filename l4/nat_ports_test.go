package l4

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The uses of a source port in the order in which new flows take them, as in bpf/nat_ports.h.
const (
	portFree = iota
	portFinished
	portHalfOpen
	portInUse
)

// A scriptedSegment is one segment of a connection, with the use of the connection's port after it.
type scriptedSegment struct {
	fromBackend bool
	flags       string
	seq, ack    uint32
	bytes       int
	use         int
}

const fromClient, fromBackend = false, true

// portScripts are the ways in which a connection can continue after its SYN, which has the sequence number 100.
var portScripts = func() [][]scriptedSegment {
	accepted := scriptedSegment{fromBackend, "SA", 500, 101, 0, portHalfOpen}
	established := func(rest ...scriptedSegment) []scriptedSegment {
		return append([]scriptedSegment{accepted, {fromClient, "A", 101, 501, 0, portInUse}}, rest...)
	}
	return [][]scriptedSegment{
		{{fromBackend, "RA", 0, 101, 0, portFinished}},                         // refused
		{accepted, {fromClient, "A", 101, 1 << 20, 0, portHalfOpen}, accepted}, // a blind ACK
		{accepted, {fromBackend, "SA", 1 << 24, 101, 0, portHalfOpen}, // the SYN cookie changes, and either one is valid
			{fromClient, "A", 101, 1, 0, portHalfOpen}, {fromClient, "A", 101, 501, 0, portInUse}},
		{accepted, {fromClient, "A", 101, 1, 0, portHalfOpen}}, // no earlier SYN-ACK had the number 0
		{ // TCP Fast Open: the backend has accepted a request with the SYN
			{fromBackend, "SA", 500, 131, 0, portInUse},
			{fromClient, "R", 131, 0, 0, portFinished}},
		established(scriptedSegment{fromClient, "R", 101, 0, 0, portFinished}),  // aborted
		established(scriptedSegment{fromBackend, "R", 501, 0, 0, portFinished}), // aborted by the backend
		established( // an RST follows bytes that the backend has yet to acknowledge
			scriptedSegment{fromClient, "A", 101, 501, 4, portInUse},
			scriptedSegment{fromClient, "A", 105, 501, 20, portInUse},
			scriptedSegment{fromBackend, "A", 501, 105, 0, portInUse},
			scriptedSegment{fromClient, "R", 125, 0, 0, portFinished}),
		established( // or a FIN
			scriptedSegment{fromClient, "FA", 101, 501, 4, portInUse},
			scriptedSegment{fromClient, "FA", 101, 501, 4, portInUse},
			scriptedSegment{fromClient, "R", 106, 0, 0, portFinished}),
		established( // or reordered segments
			scriptedSegment{fromClient, "A", 105, 501, 4, portInUse},
			scriptedSegment{fromClient, "A", 101, 501, 4, portInUse},
			scriptedSegment{fromBackend, "A", 501, 109, 0, portInUse},
			scriptedSegment{fromClient, "A", 109, 501, 4, portInUse},
			scriptedSegment{fromClient, "R", 113, 0, 0, portFinished}),
		established( // segments that do not continue the stream prepare no RST
			scriptedSegment{fromClient, "A", 150, 501, 4, portInUse},
			scriptedSegment{fromClient, "R", 154, 0, 0, portInUse},
			scriptedSegment{fromClient, "FA", 150, 501, 0, portInUse},
			scriptedSegment{fromClient, "R", 151, 0, 0, portInUse},
			scriptedSegment{fromClient, "FA", 151, 501, 0, portInUse},
			scriptedSegment{fromClient, "R", 152, 0, 0, portInUse},
			scriptedSegment{fromBackend, "R", 501, 0, 0, portFinished}),
		established( // the backend ignores an RST that is only within its window (RFC 5961, section 3.2)
			scriptedSegment{fromClient, "R", 150, 0, 0, portInUse},
			scriptedSegment{fromClient, "FA", 101, 501, 0, portInUse},
			scriptedSegment{fromBackend, "R", 501, 0, 0, portFinished}),
		established( // the backend closes first, and the client's last data is lost once
			scriptedSegment{fromBackend, "FA", 501, 101, 20, portInUse},
			scriptedSegment{fromClient, "FA", 101, 522, 7, portInUse},
			scriptedSegment{fromBackend, "A", 522, 101, 0, portInUse},
			scriptedSegment{fromBackend, "A", 522, 109, 0, portFinished}),
		established( // the client closes first, and the end of the response is lost once
			scriptedSegment{fromClient, "FA", 101, 501, 0, portInUse},
			scriptedSegment{fromBackend, "FA", 501, 102, 20, portInUse},
			scriptedSegment{fromClient, "A", 102, 501, 0, portInUse},
			scriptedSegment{fromClient, "A", 102, 522, 0, portFinished}),
	}
}()

// A portHolder is the model of a connection that has a source port.
type portHolder struct {
	client, port uint16
	script       []scriptedSegment
	use          int
	old          bool // its first second is over
}

func (h *portHolder) cost() int {
	switch {
	case h == nil:
		return portFree
	case !h.old:
		return portInUse
	}
	return h.use
}

// send translates a segment of a connection, and returns the IP packet that the program sends, or nil.
func (r natRig) send(h *portHolder, s scriptedSegment) []byte {
	ip, segment := ip4(client4, "192.0.2.10", layers.IPProtocolTCP), tcp(int(h.client), 8443, s.flags)
	if s.fromBackend {
		ip, segment = ip4(b1, src4.String(), layers.IPProtocolTCP), tcp(8080, int(h.port), s.flags)
	}
	segment.Seq, segment.Ack = s.seq, s.ack
	return r.translate(frame(eth(v4), ip, segment, data(s.bytes)))
}

// stopClock keeps a connection's entries from expiring, and makes them as old as the model says.
func (r natRig) stopClock(h *portHolder) bpf.NATEntry {
	key, later := keyOfTuple(flowTo(web4, h.client)), monotonic()+uint64(time.Hour)
	var e bpf.NATEntry
	if err := r.d.flows.table.Lookup(key, &e); err != nil {
		r.t.Fatalf("connection %+v has lost its entry: %v", h, err)
	}
	reservation := bpf.NATEntry{Other: *key, Expires: later}
	e.Expires, e.Opened = later, later
	if h.old {
		reservation.Expires, e.Opened = 0, uint64(h.client)
	}
	if r.d.flows.table.Put(key, &e) != nil || r.d.flows.table.Put(&e.Other, &reservation) != nil {
		r.t.Fatal("the table is full")
	}
	return e
}

// With two ports, a new flow draws both of them, except in one of ten million cases.
func TestANewNATFlowTakesAFinishedPortThenTheOldestHalfOpenOneButNoOther(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	r.usePorts("2000-2001")
	random := rand.New(rand.NewPCG(*malformedSeed, 0))
	var holders [2]*portHolder
	taken := map[int]int{}
	for step := range uint16(testenv.Amount(8000, 2000)) {
		switch h, event := holders[random.IntN(2)], random.IntN(5); {
		case h == nil || event == 0:
			next := &portHolder{client: step + 1, script: portScripts[random.IntN(len(portScripts))], use: portHalfOpen}
			next.port = portAt(20, r.send(next, scriptedSegment{flags: "S", seq: 100}))
			lowest := min(holders[0].cost(), holders[1].cost())
			taken[lowest]++
			if (next.port == 0) != (lowest == portInUse) {
				t.Fatalf("a new flow gets port %d beside %+v and %+v", next.port, holders[0], holders[1])
			}
			if next.port == 0 {
				break
			}
			victim, other := holders[next.port-2000], holders[2001-next.port]
			if victim.cost() != lowest || lowest == portHalfOpen && other.cost() == lowest && other.client < victim.client {
				t.Fatalf("a new flow takes the port of %+v, and not that of %+v", victim, other)
			}
			if victim != nil && r.send(victim, scriptedSegment{flags: "A", seq: 101, ack: 501}) != nil {
				t.Fatalf("%+v still sends from its port", victim)
			}
			holders[next.port-2000] = next
		case event == 1:
			h.old = true
		case len(h.script) > 0:
			s := h.script[0]
			if sent := r.send(h, s); sent == nil || s.fromBackend && portAt(22, sent) != h.client {
				t.Fatalf("%+v: the next segment becomes % x", h, sent)
			}
			h.script, h.use = h.script[1:], s.use
		}
		for _, h := range holders {
			if h == nil {
				continue
			}
			if e := r.stopClock(h); e.YieldsPort(keyOfTuple(flowTo(web4, h.client)), monotonic()) != (h.cost() != portInUse) {
				t.Fatalf("%+v: YieldsPort disagrees about %+v", h, e)
			}
		}
	}
	if len(taken) != 4 {
		t.Errorf("some use was never the cheapest: %v", taken)
	}
}

func TestTheDataOfAnEarlierNATConnectionDoesNotReachTheNextClient(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	next := &portHolder{client: 40000, port: r.segment(40000, 0, "S", 100, 0)}
	if sent := r.send(next, scriptedSegment{fromBackend: true, flags: "FA", seq: 7 << 20, ack: 9 << 20, bytes: 20}); sent != nil {
		t.Errorf("before the backend's SYN-ACK, the client gets % x", sent)
	}
	r.segment(0, next.port, "SA", 500, 101)
	if r.send(next, scriptedSegment{fromBackend: true, flags: "A", seq: 501, ack: 101, bytes: 20}) == nil {
		t.Error("the data of TCP Fast Open, which follows the SYN-ACK at once, is dropped")
	}
}

// The backend still has a connection on the port, for example because an operator has closed only its flow.
func TestAClientOfNATCannotJoinTheEarlierConnectionOfItsPort(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	next := &portHolder{client: 40000, port: r.segment(40000, 0, "S", 100, 0)}
	const backendNext, clientNext = 7 << 20, 9 << 20
	r.segment(0, next.port, "A", backendNext, clientNext) // the reply to the SYN reveals both numbers
	for _, s := range []scriptedSegment{
		{fromClient, "A", clientNext, backendNext, 20, 0},
		{fromClient, "A", clientNext, 1, 0, 0},
		{fromBackend, "SA", backendNext - 1, clientNext, 0, 0},
		{fromBackend, "A", backendNext, clientNext, 20, 0},
	} {
		if r.send(next, s) != nil {
			t.Errorf("the segment %+v is translated", s)
		}
	}
	if e, _ := r.d.flows.find(flowTo(web4, 40000)); e.Established || e.PortState != 0 {
		t.Errorf("without a handshake, the flow is %+v", e)
	}
	r.segment(40000, 0, "R", clientNext, 0)
	r.segment(40000, 0, "S", 100, 0)
	r.segment(0, next.port, "SA", 0, 101) // 0 is a valid sequence number too
	r.segment(40000, 0, "A", 101, 1)
}

// Another client can take such a port while the table is copied. The copy would then give its data to the first one.
func TestANewNATTableGetsNoFlowThatCanLoseItsPort(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	halfOpen := &portHolder{client: 40000, port: r.segment(40000, 0, "S", 100, 0), old: true}
	r.stopClock(halfOpen)
	r.usePorts("2001")
	young := &portHolder{client: 40001, port: r.segment(40001, 0, "S", 100, 0)}
	r.stopClock(young)
	table, err := replaceFlowTable(r.kernel, r.d.flows.table, 64)
	if err != nil {
		t.Fatal(err)
	}
	r.d.flows.table = table
	if _, live := r.d.flows.find(flowTo(web4, halfOpen.client)); live {
		t.Error("the old half-open flow was copied")
	}
	if r.send(&portHolder{client: 40002}, scriptedSegment{flags: "S", seq: 100}) != nil {
		t.Error("a flow has lost its port in its first second")
	}
}

// The old table serves until the copy is complete, and a copied connection can end meanwhile.
func TestANATFlowThatWasCopiedKeepsItsPortInTheOldTable(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	copied := &portHolder{client: 40000, port: r.segment(40000, 0, "S", 100, 0), old: true}
	r.segment(0, copied.port, "SA", 500, 101)
	r.segment(40000, 0, "A", 101, 501)
	r.stopClock(copied)
	old, err := r.d.flows.table.Clone()
	if err != nil {
		t.Fatal(err)
	}
	table, err := replaceFlowTable(r.kernel, old, 64)
	if err != nil {
		t.Fatal(err)
	}
	defer table.Close()
	if err := r.kernel.pins.putInner(r.NatEntries, 0, r.d.flows.table); err != nil {
		t.Fatal(err)
	}
	r.segment(40000, 0, "R", 101, 0)
	if r.send(&portHolder{client: 40001}, scriptedSegment{flags: "S", seq: 100}) != nil {
		t.Error("another client gets the port, although the new table sends its replies to the first one")
	}
}

// A blind flood could otherwise hold ports, because the reply to its first SYN seems to acknowledge data of its second one.
func TestTwoSYNsOfANATClientDoNotPassForFastOpen(t *testing.T) {
	t.Parallel()
	r := newNATRig(t, web4)
	first := &portHolder{client: 40000, port: r.segment(40000, 0, "S", 100, 0)}
	r.usePorts("2001")
	second := r.segment(40000, 0, "S", 90, 0)
	r.send(first, scriptedSegment{fromBackend, "SA", 500, 101, 0, 0})
	if e, _ := r.d.flows.find(flowTo(web4, 40000)); e.PortState != 0 {
		t.Errorf("without a handshake, the flow is %+v", e)
	}
	r.segment(0, second, "SA", 700, 91)
	r.segment(40000, 0, "A", 91, 701)
}
