package discover

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// zone is a DNS server on loopback, UDP and TCP.
type zone struct {
	address netip.AddrPort

	mu      sync.Mutex                  // guards the fields below
	records map[string][]dns.RR         // by "name type"
	extra   map[string][]dns.RR         // additional records
	rcodes  map[string]int              // error codes instead of records
	asked   map[string]int              // number of queries by "name type"
	noEDNS  bool                        // reject queries with EDNS
	mangle  func(reply *dns.Msg)        // edits a response
	cut     func(whole *dns.Msg) []byte // shortens a response with addresses for UDP
}

func newZone(t *testing.T) *zone {
	t.Helper()
	z := &zone{records: map[string][]dns.RR{}, extra: map[string][]dns.RR{}, rcodes: map[string]int{}, asked: map[string]int{}}
	address := porttest.Address(t)
	packets, err := net.ListenPacket("udp", address)
	if err != nil {
		t.Fatal(err)
	}
	streams, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	z.address = netip.MustParseAddrPort(packets.LocalAddr().String())
	for _, s := range []*dns.Server{{PacketConn: packets, Handler: z}, {Listener: streams, Handler: z}} {
		started := make(chan struct{})
		s.NotifyStartedFunc = func() { close(started) }
		go s.ActivateAndServe()
		<-started
		t.Cleanup(func() { s.Shutdown() })
	}
	return z
}

func (z *zone) ServeDNS(w dns.ResponseWriter, q *dns.Msg) {
	z.mu.Lock()
	defer z.mu.Unlock()
	key := q.Question[0].Name + " " + dns.TypeToString[q.Question[0].Qtype]
	z.asked[key]++
	reply := new(dns.Msg).SetReply(q)
	limit := dns.MinMsgSize
	if o := q.IsEdns0(); o != nil {
		limit = int(o.UDPSize())
	}
	_, stream := w.RemoteAddr().(*net.TCPAddr)
	switch rcode, refused := z.rcodes[key]; {
	case z.noEDNS && q.IsEdns0() != nil:
		reply.Rcode = dns.RcodeFormatError
	case refused:
		reply.Rcode = rcode
	default:
		reply.Answer, reply.Extra = slices.Clone(z.records[key]), slices.Clone(z.extra[key])
		if len(reply.Answer) == 0 && !z.knows(q.Question[0].Name) {
			reply.Rcode = dns.RcodeNameError
		}
	}
	if !stream {
		reply.Truncate(limit)
	}
	if z.mangle != nil {
		z.mangle(reply)
	}
	if z.cut != nil && !stream && q.Question[0].Qtype == dns.TypeA {
		reply.Answer, reply.Truncated, reply.Compress = z.records[key], false, true
		w.Write(z.cut(reply))
		return
	}
	w.WriteMsg(reply)
}

func (z *zone) knows(name string) bool {
	for key := range z.records {
		if strings.HasPrefix(key, name+" ") {
			return true
		}
	}
	return false
}

// set replaces the records of "name TYPE".
func (z *zone) set(t *testing.T, key string, records ...string) {
	t.Helper()
	z.mu.Lock()
	defer z.mu.Unlock()
	z.records[key] = parse(t, records)
}

func parse(t *testing.T, records []string) []dns.RR {
	t.Helper()
	var all []dns.RR
	for _, text := range records {
		rr, err := dns.NewRR(text)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, rr)
	}
	return all
}

func (z *zone) fail(key string, rcode int) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.rcodes[key] = rcode
}

// change edits the zone under its lock.
func (z *zone) change(f func()) {
	z.mu.Lock()
	defer z.mu.Unlock()
	f()
}

func (z *zone) heal(key string) {
	z.mu.Lock()
	defer z.mu.Unlock()
	delete(z.rcodes, key)
}

// find makes one lookup and returns the answer as text.
func find(t *testing.T, s Source) (string, time.Duration, error) {
	t.Helper()
	answer, err := s.Find(t.Context())
	var all []string
	for _, b := range tidy(answer.Backends) {
		text := fmt.Sprintf("%s*%d", b.Address, b.Weight)
		if b.Backup {
			text += " backup"
		}
		all = append(all, text)
	}
	return strings.Join(all, ", "), answer.Good, err
}

func TestAddressesOfBothFamiliesAreFoundForTheirTTL(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.internal. A", "app.internal. 30 IN A 10.0.0.1", "app.internal. 20 IN A 10.0.0.2")
	z.set(t, "app.internal. AAAA", "app.internal. 60 IN AAAA fd00::1")
	s := newHosts(config.Discovery{DNS: "app.internal:8080", Servers: []netip.AddrPort{z.address}})
	got, good, err := find(t, s)
	if got != "10.0.0.1:8080*1, 10.0.0.2:8080*1, [fd00::1]:8080*1" || good != 20*time.Second || err != nil {
		t.Errorf("found %s for %s, %v", got, good, err)
	}
}

func TestAnAliasIsFollowedAndItsTTLCounts(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.internal. A", "app.internal. 5 IN CNAME real.internal.", "real.internal. 300 IN A 10.0.0.1")
	got, good, err := find(t, newHosts(config.Discovery{DNS: "app.internal:80", Servers: []netip.AddrPort{z.address}}))
	if got != "10.0.0.1:80*1" || good != 5*time.Second || err != nil {
		t.Errorf("found %s for %s, %v", got, good, err)
	}
}

func TestHalfAFailureTakesNoBackendAway(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.internal. A", "app.internal. 30 IN A 10.0.0.1")
	z.set(t, "app.internal. AAAA", "app.internal. 30 IN AAAA fd00::1")
	s := newHosts(config.Discovery{DNS: "app.internal:80", Servers: []netip.AddrPort{z.address}})
	find(t, s)
	z.fail("app.internal. AAAA", dns.RcodeServerFailure)
	z.set(t, "app.internal. A", "app.internal. 3600 IN A 10.0.0.2")
	got, good, err := find(t, s)
	if got != "10.0.0.2:80*1, [fd00::1]:80*1" || good != backOffTo || err != nil {
		t.Errorf("with one family: %s for %s, %v; want the other's last answer, soon asked again", got, good, err)
	}
	z.fail("app.internal. A", dns.RcodeServerFailure)
	if _, _, err = find(t, s); err == nil || !strings.Contains(err.Error(), "responded SERVFAIL") {
		t.Errorf("with none: %v, want an error", err)
	}
	z.heal("app.internal. AAAA")
	z.heal("app.internal. A")
	z.set(t, "app.internal. AAAA")
	if got, _, err = find(t, s); got != "10.0.0.2:80*1" || err != nil {
		t.Errorf("a family that has no address any more: %s, %v", got, err)
	}
}

func TestAnswersWithoutAnAddressAreFailures(t *testing.T) {
	z := newZone(t)
	z.set(t, "empty.internal. TXT", "empty.internal. 30 IN TXT x")
	z.set(t, "any.internal. A", "any.internal. 30 IN A 0.0.0.0")
	for name, want := range map[string]string{
		"gone.internal:80":  "look up gone.internal: the name does not exist (NXDOMAIN)",
		"empty.internal:80": "look up empty.internal: the name has no address",
		"any.internal:80":   "look up any.internal: the name has no address",
	} {
		_, _, err := find(t, newHosts(config.Discovery{DNS: name, Servers: []netip.AddrPort{z.address}}))
		if err == nil || err.Error() != want {
			t.Errorf("%s: %v, want %s", name, err, want)
		}
	}
}

func TestALongAnswerComesByTCPHoweverItIsCut(t *testing.T) {
	const start, record = 30, 16 // bytes before the first record, and of each
	pack := func(m *dns.Msg) []byte { b, _ := m.Pack(); return b }
	for name, cut := range map[string]func(*dns.Msg) []byte{
		"empty, with TC":              func(m *dns.Msg) []byte { m.Answer, m.Truncated = nil, true; return pack(m) },
		"within a record, with TC":    func(m *dns.Msg) []byte { m.Truncated = true; return pack(m)[:udpSize] },
		"within a record, without TC": func(m *dns.Msg) []byte { return pack(m)[:start+3*record+5] },
		"after a record, without TC":  func(m *dns.Msg) []byte { return pack(m)[:start+3*record] },
		"well-formed, without TC":     func(m *dns.Msg) []byte { m.Answer = m.Answer[:30]; return pack(m) },
		"by the receive buffer":       pack,
	} {
		z := newZone(t)
		var many []string
		for i := range 300 {
			many = append(many, fmt.Sprintf("app.internal. 30 IN A 10.0.%d.%d", i/200, i%200))
		}
		z.set(t, "app.internal. A", many...)
		z.change(func() { z.cut = cut })
		answer, err := newHosts(config.Discovery{DNS: "app.internal:80", Servers: []netip.AddrPort{z.address}}).Find(t.Context())
		if err != nil || len(answer.Backends) != len(many) {
			t.Errorf("%s: %d addresses, %v; want %d", name, len(answer.Backends), err, len(many))
		}
	}
}

func TestAServerWithoutEDNSIsAskedWithout(t *testing.T) {
	z := newZone(t)
	z.change(func() { z.noEDNS = true })
	z.set(t, "app.internal. A", "app.internal. 30 IN A 10.0.0.1")
	if got, _, err := find(t,
		newHosts(config.Discovery{DNS: "app.internal:80", Servers: []netip.AddrPort{z.address}})); got != "10.0.0.1:80*1" || err != nil {
		t.Errorf("found %s, %v", got, err)
	}
}

func TestTheNextServerIsAskedWhenOneDoesNotKnow(t *testing.T) {
	broken, z := newZone(t), newZone(t)
	broken.fail("app.internal. A", dns.RcodeRefused)
	broken.fail("app.internal. AAAA", dns.RcodeRefused)
	z.set(t, "app.internal. A", "app.internal. 30 IN A 10.0.0.1")
	closed := netip.MustParseAddrPort(porttest.Address(t))
	s := newHosts(config.Discovery{
		DNS: "app.internal:80", Servers: []netip.AddrPort{closed, broken.address, z.address},
	})
	if got, _, err := find(t, s); got != "10.0.0.1:80*1" || err != nil {
		t.Errorf("found %s, %v", got, err)
	}
}

func TestAnAnswerToAnotherQuestionIsNone(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.internal. A", "app.internal. 30 IN A 10.0.0.1")
	z.change(func() { z.mangle = func(m *dns.Msg) { m.Question[0].Name = "other.internal." } })
	if _, _, err := find(t, newHosts(config.Discovery{DNS: "app.internal:80", Servers: []netip.AddrPort{z.address}})); err == nil {
		t.Error("it was taken")
	}
}

func TestServiceRecordsGivePortsWeightsAndBackups(t *testing.T) {
	z := newZone(t)
	const name = "_http._tcp.app.internal. SRV"
	z.set(t, name,
		"_http._tcp.app.internal. 30 IN SRV 10 60000 8080 a.internal.",
		"_http._tcp.app.internal. 30 IN SRV 10 0 8081 a.internal.",
		"_http._tcp.app.internal. 30 IN SRV 20 30000 8080 b.internal.",
		"_http._tcp.app.internal. 30 IN SRV 10 1 8080 gone.internal.")
	z.set(t, "a.internal. A", "a.internal. 10 IN A 10.0.0.1")
	z.set(t, "b.internal. AAAA", "b.internal. 60 IN AAAA fd00::2")
	s := newRecords(config.Discovery{SRV: "_http._tcp.app.internal", Servers: []netip.AddrPort{z.address}})
	got, good, err := find(t, s)
	if want := "10.0.0.1:8080*1000, 10.0.0.1:8081*1, [fd00::2]:8080*500 backup"; got != want || good != 10*time.Second || err != nil {
		t.Errorf("found %s for %s, %v; want %s", got, good, err, want)
	}
	z.change(func() {
		if n := z.asked["a.internal. A"]; n != 1 {
			t.Errorf("a host with two ports was asked for %d times, want once", n)
		}
	})
	// If the lookup of a target fails, it keeps its addresses, and the others change.
	z.fail("b.internal. A", dns.RcodeServerFailure)
	z.fail("b.internal. AAAA", dns.RcodeServerFailure)
	z.set(t, "a.internal. A", "a.internal. 10 IN A 10.0.0.3")
	answer, err := s.Find(t.Context())
	got, skipped := textOf(answer.Backends), fmt.Sprint(answer.Skipped)
	if got != "10.0.0.3:8080*1000, 10.0.0.3:8081*1, [fd00::2]:8080*500 backup" || err != nil ||
		!strings.Contains(skipped, "SERVFAIL; lbd keeps its last addresses") || !strings.Contains(skipped, "target gone.internal.") {
		t.Errorf("with a target that fails: found %s, skipped %s, %v", got, skipped, err)
	}
	// Additional records make a lookup of addresses unnecessary.
	along := parse(t, []string{"a.internal. 5 IN A 10.0.0.7", "b.internal. 5 IN A 10.0.0.8", "gone.internal. 5 IN A 10.0.0.9"})
	z.change(func() { z.extra[name] = along })
	got, good, err = find(t, s)
	if want := "10.0.0.7:8080*1000, 10.0.0.7:8081*1, 10.0.0.8:8080*500 backup, 10.0.0.9:8080*1"; got != want ||
		good != 5*time.Second || err != nil {
		t.Errorf("found %s for %s, %v; want %s", got, good, err, want)
	}
}

func TestAServiceThatIsDecidedlyNotThereIsAFailure(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.internal. SRV", "app.internal. 30 IN SRV 0 0 0 .")
	_, _, err := find(t, newRecords(config.Discovery{SRV: "app.internal", Servers: []netip.AddrPort{z.address}}))
	if err == nil || err.Error() != "look up app.internal: the name has no address" {
		t.Errorf("got %v", err)
	}
}

func TestShortNamesAreLookedForInTheSearchList(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.b.internal. A", "app.b.internal. 30 IN A 10.0.0.1")
	c := &dns.ClientConfig{Search: []string{"a.internal", "b.internal"}, Ndots: 1}
	r := &resolver{servers: []string{z.address.String()}, search: c.NameList}
	found, err := r.ask(context.Background(), "app", dns.TypeA)
	if err != nil || len(found.records) != 1 {
		t.Errorf("found %v, %v", found.records, err)
	}
}

func TestASetFollowsDNS(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.internal. A", "app.internal. 1 IN A 10.0.0.1")
	s := New(Options{})
	defer s.Close()
	d := config.Discovery{DNS: "app.internal:80", Servers: []netip.AddrPort{z.address}}
	s.Await(t.Context(), []config.Discovery{d})
	if want := []config.Backend{{Address: "10.0.0.1:80", Weight: 1}}; !slices.Equal(s.Found(d), want) {
		t.Fatalf("found %v, want %v", s.Found(d), want)
	}
	<-s.Changed()
	z.set(t, "app.internal. A", "app.internal. 1 IN A 10.0.0.2")
	select {
	case <-s.Changed():
	case <-time.After(10 * time.Second):
		t.Fatal("the change was not reported")
	}
	if want := []config.Backend{{Address: "10.0.0.2:80", Weight: 1}}; !slices.Equal(s.Found(d), want) {
		t.Errorf("found %v, want %v", s.Found(d), want)
	}
}

func TestHostNamesUseTheResolverOfTheHost(t *testing.T) {
	h := newHosts(config.Discovery{DNS: "localhost:80"})
	if got, _, err := find(t, h); !strings.Contains(got, "127.0.0.1:80") {
		t.Errorf("found %s, %v", got, err)
	}
	failure := &net.DNSError{IsTemporary: true}
	h.lookup = func(_ context.Context, network, _ string) ([]netip.Addr, error) {
		if network == "ip4" {
			return []netip.Addr{netip.MustParseAddr("10.0.0.1")}, nil
		}
		return nil, failure
	}
	if got, _, err := find(t, h); !strings.Contains(got, "10.0.0.1:80") {
		t.Errorf("with failing queries for IPv6: found %s, %v", got, err)
	}
	failure.IsNotFound = true
	if _, _, err := find(t, h); !isMissing(err) {
		t.Errorf("got %v for a missing name", err)
	}
}

func TestARecordWithWeightZeroGetsAVerySmallShare(t *testing.T) {
	z := newZone(t)
	z.set(t, "app.internal. SRV", "app.internal. 30 IN SRV 1 1 80 a.internal.", "app.internal. 30 IN SRV 1 0 81 a.internal.")
	z.set(t, "a.internal. A", "a.internal. 30 IN A 10.0.0.1")
	got, _, err := find(t, newRecords(config.Discovery{SRV: "app.internal", Servers: []netip.AddrPort{z.address}}))
	if got != "10.0.0.1:80*1000, 10.0.0.1:81*1" {
		t.Errorf("found %s, %v", got, err)
	}
}
