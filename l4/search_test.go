package l4

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A farm has the programs of nodes and backends, and carries frames between them. Test runs share the sockets of one
// network namespace, so a backend has its connections as it has those of a container: by their SYN-ACKs.
type farm struct {
	t       *testing.T
	hosts   []string
	agents  []*rig
	vip     steering.VIP
	forward string
	here    string // the host that is the node itself, if any

	bare, cutOff map[int]bool       // hosts without the agent, and hosts that get no frame
	tamper       func(frame []byte) // changes the messages to nodes
	queries      int
}

func newFarm(t *testing.T, hosts ...string) *farm {
	f := &farm{t: t, hosts: hosts, vip: web4, forward: "ipip", bare: map[int]bool{}, cutOff: map[int]bool{}}
	for range hosts {
		f.agents = append(f.agents, newAgentRig(t))
	}
	return f
}

// serve gives a node the service. takes has the hosts that get new connections; without any, all do.
func (f *farm) serve(node *rig, takes ...int) {
	s := service(f.vip, f.forward, f.hosts...)
	for i := range s.Backends {
		s.Backends[i].TakesNew = len(takes) == 0 || slices.Contains(takes, i)
	}
	f.apply(node, s)
}

// apply writes a service. The last byte of the MAC address of a host is its index.
func (f *farm) apply(node *rig, s steering.SteeredService) {
	node.apply(services(s)).reachAll(func(b *bpf.Backend) {
		i := slices.Index(f.hosts, b.Address.Addr().String())
		b.MACs[0][5] = byte(i)
		if f.bare[i] || f.cutOff[i] {
			b.Flags |= bpf.BackendSilent
		}
		if f.hosts[i] == f.here {
			b.Flags |= bpf.BackendHere
		}
	})
}

// send returns the host whose kernel gets a frame, with the frame that it gets; or -1 with the reason.
func (f *farm) send(node *rig, frame []byte) (host int, got []byte, reason lb.Reason) {
	f.t.Helper()
	for range 4 * len(f.hosts) {
		verdict, reason, out := node.run(frame)
		if verdict != redirect || f.cutOff[int(out[5])] {
			return -1, nil, reason
		}
		if reason == terms.XDPQuery {
			f.queries++
		}
		host = int(out[5])
		if f.bare[host] {
			return host, nil, reason
		}
		verdict, frame = f.agents[host].filter(f.agents[host].AcceptPacket, out)
		if verdict == tcNext {
			return host, frame, reason
		} else if verdict != tcRedirect {
			f.t.Fatalf("the agent has the verdict %d for % x", verdict, out)
		}
		if f.tamper != nil {
			f.tamper(frame)
		}
	}
	f.t.Fatal("the frame circles")
	return
}

// reply lets a host send a segment to a port of the client.
func (f *farm) reply(host, port int, flags string) {
	segment := tcp(int(f.vip.Port), port, flags)
	segment.Ack = 1000
	reply := frame(eth(v6), ip6(f.vip.Addr.String(), client6, layers.IPProtocolTCP), segment)
	if f.vip.Addr.Is4() {
		reply = frame(eth(v4), ip4(f.vip.Addr.String(), client4, layers.IPProtocolTCP), segment)
	}
	f.agents[host].filter(f.agents[host].WatchReply, reply)
}

// open returns the host of a new connection, or -1.
func (f *farm) open(node *rig, port int) int {
	host, _, _ := f.send(node, to(f.vip, port, "S"))
	if host >= 0 {
		f.reply(host, port, "SA")
	}
	return host
}

func TestASearchFindsTheBackendOfAConnection(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f, node, port := newFarm(t, b1, s1, b2, s2), newRig(t, edge1), 1000
	for _, f.forward = range []string{"ipip", "gue", "l2"} {
		for _, f.vip = range []steering.VIP{web4, web6} {
			for owner := range 2 {
				port++
				f.serve(node, owner)
				f.open(node, port)
				f.serve(node, 3-owner)
				f.serve(node, 2+owner) // so the first guess is wrong
				segment := to(f.vip, port, "PA")
				for _, cached := range []bool{false, true} {
					f.queries = 0
					host, got, reason := f.send(node, segment)
					want := aged(segment[14:])
					if !cached {
						want = aged(want)
					}
					if host != owner || !bytes.Equal(got[14:], want) || (f.queries == 0) != cached {
						t.Errorf("%s by %s: host %d (%s) after %d queries, want %d:\n% x, want\n% x",
							f.vip, f.forward, host, reason, f.queries, owner, got, want)
					}
				}
			}
		}
	}
}

func TestASearchBeginsAtThePreviousBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f, node := newFarm(t, b1, b2, b3), newRig(t, edge1)
	f.serve(node, 2)
	f.open(node, 1)
	f.serve(node, 0)
	if host, _, _ := f.send(node, to(web4, 1, "A")); host != 2 || f.queries != 1 {
		t.Errorf("host %d after %d queries", host, f.queries)
	}
}

func TestPacketsThatNoMessageCarriesFindTheirBackendWhenRepeated(t *testing.T) {
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	vip := web4.Addr.String()
	quoted := frame(ip4(vip, client4, layers.IPProtocolTCP), tcp(8443, 2, "A"))
	for port, packet := range map[int][]byte{
		1: frame(eth(v4), ip4(client4, vip, layers.IPProtocolTCP), tcp(1, 8443, "A"), data(1400)),
		2: frame(eth(v4), ip4("203.0.113.1", vip, layers.IPProtocolICMPv4),
			&layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(3, 4)}, gopacket.Payload(quoted)),
	} {
		f.serve(node, 0)
		f.open(node, port)
		f.serve(node, 1)
		if host, _, reason := f.send(node, packet); host != -1 || reason != terms.XDPSearchEnded {
			t.Errorf("port %d: the first packet reached host %d (%s)", port, host, reason)
		}
		if host, _, reason := f.send(node, packet); host != 0 {
			t.Errorf("port %d: the second packet reached host %d (%s)", port, host, reason)
		}
	}
}

func TestOnlyASegmentThatAllBackendsDenyIsReset(t *testing.T) {
	t.Parallel()
	f, node := newFarm(t, b1, b2, b3), newRig(t, edge1)
	f.serve(node, 0)
	if host, _, reason := f.send(node, to(web4, 1, "A")); host != 0 || f.queries != 4 {
		t.Errorf("host %d (%s) after %d queries, want one to each and the last one", host, reason, f.queries)
	}
	f.cutOff[2] = true
	f.serve(node, 0)
	if host, _, reason := f.send(node, to(web4, 2, "A")); host != -1 || reason != terms.XDPSearchEnded {
		t.Errorf("with a silent backend: host %d (%s)", host, reason)
	}
}

// A backend forgets an adopted connection when its kernel sends the reset. The kernel answers neither an RST nor an ICMP
// error, so a backend that adopted one would claim a later connection from the same port.
func TestAStrayResetDoesNotMisleadALaterSearch(t *testing.T) {
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	vip := web4.Addr.String()
	quoted := frame(ip4(vip, client4, layers.IPProtocolTCP), tcp(8443, 2, "A"))
	for port, stray := range map[int][]byte{
		1: to(web4, 1, "R"),
		2: frame(eth(v4), ip4("203.0.113.1", vip, layers.IPProtocolICMPv4),
			&layers.ICMPv4{TypeCode: layers.CreateICMPv4TypeCode(3, 4)}, gopacket.Payload(quoted)),
	} {
		f.serve(node, 0)
		f.send(node, stray)
		f.serve(node, 1)
		f.open(node, port)
		f.serve(node, 0)
		if host, _, reason := f.send(node, to(web4, port, "PA")); host != 1 {
			t.Errorf("port %d: the segment reached host %d (%s), which lacks the connection", port, host, reason)
		}
	}
}

// fullSized returns a segment that no message can carry.
func fullSized(port int, seq uint32) []byte {
	segment := tcp(port, int(web4.Port), "A")
	segment.Seq = seq
	return frame(eth(v4), ip4(client4, web4.Addr.String(), layers.IPProtocolTCP), segment, data(1400))
}

// The search cuts the segment, so no kernel gets it and sends the reset that ends an adoption.
func TestAStrayFullSizedSegmentDoesNotMisleadALaterSearch(t *testing.T) {
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	f.serve(node, 0)
	f.send(node, fullSized(1, 5000))
	f.serve(node, 1)
	f.open(node, 1)
	f.serve(node, 0)
	if host, _, reason := f.send(node, to(web4, 1, "PA")); host != 1 {
		t.Errorf("the segment reached host %d (%s), which lacks the connection", host, reason)
	}
}

// Otherwise a client whose backend has rebooted during an upload would get no reset.
func TestARepeatedSegmentThatAllBackendsDenyReachesAKernel(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	f.serve(node, 0)
	f.send(node, fullSized(1, 5000))
	f.send(node, fullSized(1, 6400))
	f.queries = 0
	for _, seq := range []uint32{5000, 7800} { // no reset follows, as if a container had the connection
		if host, _, reason := f.send(node, fullSized(1, seq)); host != 0 || f.queries != 0 {
			t.Errorf("segment %d reached host %d (%s) after %d queries", seq, host, reason, f.queries)
		}
	}
}

func TestANodeThatIsABackendAdoptsOnlyWhatItsKernelGets(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	f.here = b1
	f.serve(node, 0)
	for i, step := range []struct {
		segment     []byte
		here, asked bool
	}{
		{fullSized(1, 5000), false, true}, {fullSized(1, 6400), false, true},
		{fullSized(1, 5000), true, false}, {fullSized(1, 7800), true, false},
		{to(web4, 2, "A"), true, true}, {fullSized(2, 5000), true, false},
	} {
		f.queries = 0
		_, _, reason := f.send(node, step.segment)
		if (reason == terms.XDPServedHere) != step.here || (f.queries > 0) != step.asked {
			t.Errorf("segment %d ended with %s after %d queries", i, reason, f.queries)
		}
	}
	f.send(node, fullSized(3, 5000))
	f.serve(node, 1)
	f.open(node, 3)
	f.serve(node, 0)
	if host, _, reason := f.send(node, to(web4, 3, "PA")); host != 1 {
		t.Errorf("the segment of a later connection reached host %d (%s)", host, reason)
	}
}

func TestStraySegmentsOfAClientLeaveOthersTheirSearches(t *testing.T) {
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	f.serve(node, 0)
	f.open(node, 1)
	node.apply(services()) // so no place has a previous backend
	f.serve(node, 1)
	if err := node.Accounts.Put(uint32(0), monotonic()+3600e9); err != nil { // the account of all clients
		t.Fatal(err)
	}
	for port := 2; ; port++ {
		stray := frame(eth(v4), ip4("198.51.100.99", web4.Addr.String(), layers.IPProtocolTCP), tcp(port, 8443, "A"))
		_, _, sent := node.run(stray)
		_, returned := f.agents[1].filter(f.agents[1].AcceptPacket, sent)
		if _, reason, _ := node.run(returned); reason == terms.XDPSearchLimit {
			break
		}
		for range 50 { // faster than the account fills again
			_, _, _ = node.SteerPacket.Test(returned)
		}
		if port == 1000 {
			t.Fatal("the budget has no end")
		}
	}
	if host, _, reason := f.send(node, to(web4, 1, "A")); host != 0 {
		t.Errorf("the segment of another client reached host %d (%s)", host, reason)
	}
}

func TestThePreviousBackendIsAskedWithoutABudget(t *testing.T) {
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	f.serve(node, 0)
	f.open(node, 1)
	f.serve(node, 1)
	for account := range node.Accounts.MaxEntries() {
		if err := node.Accounts.Put(account, monotonic()+3600e9); err != nil {
			t.Fatal(err)
		}
	}
	if host, _, reason := f.send(node, to(web4, 1, "A")); host != 0 {
		t.Errorf("the segment of a connection reached host %d (%s)", host, reason)
	}
	f.queries = 0
	if _, _, reason := f.send(node, to(web4, 2, "A")); reason != terms.XDPSearchLimit || f.queries != 1 {
		t.Errorf("a stray segment ended with %s after %d queries", reason, f.queries)
	}
}

func TestANodeAcceptsOnlyTheMessagesOfItsBackends(t *testing.T) {
	t.Parallel()
	f, node := newFarm(t, b1, b2), newRig(t, edge1)
	const query, packet = 14 + 28, 14 + 28 + 64
	for i, c := range []struct {
		sentence, forward string
		tamper            func([]byte)
		reason            lb.Reason
	}{
		{"another sender", "ipip", func(m []byte) { m[14+15] = 99 }, terms.XDPBadTunnel},
		{"another service", "ipip", func(m []byte) { m[query+12+32+3]++ }, terms.XDPBadTunnel},
		{"a packet to another host", "ipip", func(m []byte) { m[packet+19] = 99 }, terms.XDPSearchEnded},
		{"a packet to another port", "ipip", func(m []byte) { m[packet+23] = 22 }, terms.XDPSearchEnded},
		{"an answer to no query", "ipip", func(m []byte) { m[query+1] = 19 }, terms.XDPSearchEnded},
		{"an answer with the tag of another client", "ipip", func(m []byte) {
			if m[query+1] == 19 {
				m[query+12+15]++
				m[packet+15]++
			}
		}, terms.XDPSearchEnded},
		{"a SYN", "ipip", func(m []byte) { m[packet+20+13] = 2 }, terms.XDPSearchEnded},
		{"another tag", "ipip", func(m []byte) { m[query+8]++ }, terms.XDPSearchEnded},
		{"an answer without a sender", "l2", func(m []byte) { m[14+1] = 19 }, terms.XDPNotIP},
	} {
		f.forward, f.tamper = c.forward, c.tamper
		f.serve(node)
		if host, _, reason := f.send(node, to(web4, 1000+i, "A")); host != -1 || reason != c.reason {
			t.Errorf("%s: host %d (%s), want %s", c.sentence, host, reason, c.reason)
		}
	}
}

func TestConnectionsToBackendsWithoutTheAgentOutliveChangesOfThePool(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f, node := newFarm(t, b1, b2, b3), newRig(t, edge1)
	f.apply(node, service(web4, "ipip", b1))
	f.open(node, 1) // before the service tracks its connections
	f.bare[1], f.bare[2] = true, true
	f.serve(node, 1)
	f.open(node, 2)
	f.serve(node, 2)
	for port, want := range map[int]int{1: 0, 2: 1, 3: 2} {
		if host, _, reason := f.send(node, to(web4, port, "A")); host != want {
			t.Errorf("port %d: host %d (%s), want %d", port, host, reason, want)
		}
	}
}

// searchModel has the connections that the backends of a farm hold. Each node has a view of its own.
type searchModel struct {
	*farm
	*rand.Rand
	nodes []*rig
	open  map[int]int // host by port
}

// change gives a node other weights and drains. It may also lose its cache, or all its maps.
func (m *searchModel) change(node *rig) {
	if m.IntN(8) == 0 {
		node.apply(services())
	}
	if m.IntN(4) == 0 {
		if err := zero(node.Flows); err != nil {
			m.t.Fatal(err)
		}
	}
	s := service(m.vip, m.forward, m.hosts...)
	for i := range s.Backends {
		s.Backends[i].Weight, s.Backends[i].TakesNew = m.IntN(3), m.IntN(4) > 0 && !m.cutOff[i]
	}
	s.ByClient = m.IntN(6) == 0
	m.apply(node, s)
}

func (m *searchModel) step() error {
	node, port := m.nodes[m.IntN(len(m.nodes))], 1+m.IntN(40)
	owner, isOpen := m.open[port]
	switch event := m.IntN(100); {
	case event < 4:
		m.change(node)
	case event < 5:
		m.cutOff = map[int]bool{m.IntN(2 * len(m.hosts)): true}
		for _, n := range m.nodes {
			m.change(n)
		}
	case !isOpen:
		if host := m.farm.open(node, port); host >= 0 {
			m.open[port] = host
		}
	case event < 15:
		m.reply(owner, port, "R")
		delete(m.open, port)
	default:
		host, _, reason := m.send(node, to(m.vip, port, "A"))
		if host == -1 { // the client retransmits it
			node.age(2 * time.Second)
			host, _, reason = m.send(node, to(m.vip, port, "A"))
		}
		if host != owner && !(host == -1 && m.cutOff[owner]) {
			return fmt.Errorf("a segment of port %d reached host %d (%s), and host %d has its connection", port, host, reason, owner)
		}
	}
	return nil
}

func runSearchModel(f *farm, nodes []*rig, seed uint64) error {
	m := &searchModel{f, rand.New(rand.NewPCG(seed, 0)), nodes, map[int]int{}}
	f.vip, f.forward, f.cutOff = []steering.VIP{web4, web6}[seed%2], []string{"ipip", "gue", "l2"}[seed%3], nil
	for _, r := range slices.Concat(nodes, f.agents) {
		if err := zero(r.Flows); err != nil {
			return err
		}
	}
	for _, n := range nodes {
		m.change(n)
	}
	for step := range 400 {
		if err := m.step(); err != nil {
			return fmt.Errorf("seed %d, step %d: %w", seed, step, err)
		}
	}
	return nil
}

func TestAConnectionOfAServiceKeepsItsBackendOnEveryNode(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f, nodes := newFarm(t, b1, b2, s1, s2), []*rig{newRig(t, edge1), newRig(t, edge1)}
	for seed := range uint64(testenv.Amount(18, 3)) {
		if err := runSearchModel(f, nodes, seed); err != nil {
			t.Fatal(err)
		}
	}
	f.tamper = func(m []byte) { // a planted fault: the search skips backends
		if m[12] == 0x08 {
			m[14+28+6] += 2
		}
	}
	if runSearchModel(f, nodes, 0) == nil {
		t.Error("the model does not notice skipped backends")
	}
}
