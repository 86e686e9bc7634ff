package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/daemon/internal/discover"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// failingDNS returns a discovery whose DNS server responds to all queries with one code.
func failingDNS(t *testing.T, code int) Discovery {
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &dns.Server{PacketConn: socket, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
		_ = w.WriteMsg(new(dns.Msg).SetRcode(m, code))
	})}
	go func() { _ = server.ActivateAndServe() }()
	set := discover.New(discover.Options{Open: func(d config.Discovery) discover.Source {
		d.Servers = []netip.AddrPort{netip.MustParseAddrPort(socket.LocalAddr().String())}
		return discover.Open(d)
	}})
	t.Cleanup(func() { set.Close(); _ = socket.Close() })
	return set
}

func TestFirstPassesOverANameOnlyIfThatDoesNotExist(t *testing.T) {
	const a, b, backup = "10.0.0.1:80", "10.0.0.2:80", "10.0.0.9:80"
	for _, test := range []struct {
		balance, entry string
		code           int
		want           []string
	}{
		{"first", "", dns.RcodeServerFailure, []string{a}},
		{"first", ", backup: true", dns.RcodeServerFailure, []string{backup, a, b}},
		{"first", ", weight: 0", dns.RcodeServerFailure, []string{backup, a, b}},
		{"first", "", dns.RcodeNameError, []string{backup, a, b}},
		{"round_robin", "", dns.RcodeServerFailure, []string{backup, a, b}},
	} {
		c, err := config.Parse(fmt.Appendf(nil,
			`pools: { db: { balance: %s, backends: [{ address: %q, backup: true }, %q, { address: "db1:80"%s }, %q] } }`,
			test.balance, backup, a, test.entry, b), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		lc, r := &Lifecycle{finder: failingDNS(t, test.code)}, running{}
		r.listed = c
		lc.finder.Await(context.Background(), sources(c))
		lc.merge(&r)
		found, err := lc.foundBySource.Decode(r.found) // as a worker does
		var got []string
		for _, b := range lc.foundBySource.Merge(c, found).Pools[0].Backends {
			got = append(got, b.Address)
		}
		problems := unansweredProblems(&Snapshot{Serving: true, Config: r.config, Sources: lc.finder.Sources()})
		if err != nil || !slices.Equal(got, test.want) || len(got) < 3 && !strings.Contains(fmt.Sprint(problems), "db1:80") {
			t.Errorf("%+v: got %v, %v, %v", test, got, problems, err)
		}
	}
}

func TestANameThatIsGoneLeavesAPoolWithOtherBackends(t *testing.T) {
	gone := []api.SourceStatus{{Name: config.Discovery{DNS: "a:80"}.String(), Gone: true}}
	for pool, want := range map[string]int{
		`backends: ["a:80", "10.0.0.2:80"]`:                 0,
		`backends: ["a:80"]`:                                1,
		`balance: first, backends: ["a:80", "10.0.0.2:80"]`: 1,
	} {
		c, err := config.Parse([]byte(`pools: { p: { `+pool+` } }`), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := withoutGoneNames(c.Pools[0], []config.Backend{{Address: "10.0.0.1:80", Name: "a:80"}}, gone); len(got) != want {
			t.Errorf("%s: got %v", pool, got)
		}
	}
}
