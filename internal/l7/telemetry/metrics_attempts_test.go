package telemetry

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
)

func TestOnlyWhatIsListedCountsAsServed(t *testing.T) {
	const request, connection, handshake = stats.RequestAttempts, stats.ConnectionAttempts, stats.HandshakeAttempts
	for name, c := range map[string]struct {
		kind   stats.AttemptKind
		record Record
		want   stats.Outcome
	}{
		"a page":                       {request, Record{Status: 200}, stats.Served},
		"an unchanged page":            {request, Record{Status: 304}, stats.Served},
		"a download that is abandoned": {request, Record{Status: 206, Reason: lb.ClientAbort}, stats.Served},
		"a page that stalls":           {request, Record{Status: 200, Reason: lb.ClientAbort, Stall: MinBodyStall}, stats.Lost},
		"a download that breaks off":   {request, Record{Status: 200, Reason: lb.UpstreamReset}, stats.Lost},
		"an unknown reason":            {request, Record{Status: 200, Reason: "new"}, stats.Lost},
		"a backend's redirect":         {request, Record{Status: 302}, stats.Lost},
		"a redirect to the login":      {request, Record{Status: 302, Generated: true, Reason: lb.FilterAnswer}, stats.Lost},
		"a route's own redirect":       {request, Record{Status: 301, Generated: true}, stats.Ignored},
		"a banned client":              {request, Record{Status: 403, Generated: true, Reason: lb.SourceBlocked}, stats.Ignored},
		"a failed call":                {request, Record{Status: 200, GRPCStatus: "14"}, stats.Lost},
		"an impatient client":          {request, Record{Reason: lb.ClientAbort, Latency: 3 * time.Second}, stats.Ignored},
		"a patient client":             {request, Record{Reason: lb.ClientAbort, Latency: 5 * time.Second}, stats.Lost},
		"a WebSocket":                  {request, Record{Status: 101, Total: time.Second}, stats.Served},
		"a WebSocket that only closes": {request, Record{Status: 101, BytesOut: 4, Total: time.Millisecond}, stats.Lost},
		"a reply":                      {connection, Record{BytesOut: 1}, stats.Served},
		"no reply":                     {connection, Record{BytesIn: 1}, stats.Lost},
		"no backend":                   {connection, Record{Reason: lb.ConnectFailed}, stats.Lost},
		"a TCP check":                  {connection, Record{}, stats.Ignored},
		"a handshake":                  {handshake, Record{}, stats.Served},
		"a rejected certificate":       {handshake, Record{Host: "a.example", Reason: "unknown_ca"}, stats.Lost},
		"a port scan":                  {handshake, Record{Reason: lb.ClientAbort}, stats.Ignored},
	} {
		if got := c.record.Outcome(c.kind, time.Second); got != c.want {
			t.Errorf("%s is %s", name, stats.OutcomeNames[got])
		}
	}
}

// After an upgrade, the new workers have served nothing that they could compare with.
func TestARequestThatHangsIsLostEvenIfNoneHasBeenServed(t *testing.T) {
	abandoned := Record{Reason: lb.ClientAbort, Latency: 3 * time.Second}
	if got := abandoned.Outcome(stats.RequestAttempts, 0); got != stats.Lost {
		t.Errorf("it is %s", stats.OutcomeNames[got])
	}
}

// attemptsRig is a worker with one thread.
type attemptsRig struct {
	Attempts
	tally Tally
	now   time.Time
}

func (r *attemptsRig) request(host, client string, status int) {
	at := stats.Place{Kind: stats.RequestAttempts, Listener: "web", Route: "shop", Host: host}
	r.Count(&r.tally, at, netip.MustParseAddr(client), &Record{Status: status}, r.now)
}

func (r *attemptsRig) sum() (sum stats.Attempts, hosts map[string]bool) {
	all, _ := r.Collect([]*Tally{&r.tally}, r.now)
	hosts = map[string]bool{}
	for _, a := range all {
		sum.Served, sum.Lost, sum.Clients = sum.Served+a.Served, sum.Lost+a.Lost, sum.Clients+a.Clients
		sum.FirstLosses, sum.Displacing = sum.FirstLosses+a.FirstLosses, sum.Displacing+a.Displacing
		hosts[a.Host] = true
	}
	return sum, hosts
}

func TestOneNetworkCountsAsOneClient(t *testing.T) {
	r := &attemptsRig{now: time.Unix(1e9, 0)}
	for i := range 200 {
		r.request("a.example", fmt.Sprint("192.0.2.", i), 200)
	}
	for i := range 200 {
		r.request("a.example", fmt.Sprint("192.0.2.", i), 404)
	}
	for i := range 200 {
		r.request("a.example", fmt.Sprintf("2001:db8:0:%x::1", i), 404)
	}
	want := stats.Attempts{Served: 200, Lost: 400, Clients: 1, FirstLosses: 1, Displacing: stats.MaxCredit}
	if got, _ := r.sum(); got != want {
		t.Errorf("got %+v", got)
	}
}

func TestRegularsAreRememberedAmongTheVisitorsOfManySites(t *testing.T) {
	const regulars, others = 200, 20_000
	r := &attemptsRig{now: time.Unix(1e9, 0)}
	visit := func(host string, clients, status int) {
		for i := range clients {
			r.request(host, fmt.Sprintf("10.%d.%d.1", i/256, i%256), status)
		}
	}
	visit("a.example", regulars, 200)
	visit("b.example", others, 200)
	visit("a.example", regulars, 404)
	if got, _ := r.sum(); got.Displacing < regulars*3/4 {
		t.Errorf("only %d of %d regulars are known", got.Displacing, regulars)
	}
}

func TestNoCrowdTakesTheCreditsOfAnActiveClient(t *testing.T) {
	var c credits
	now, caller := time.Unix(1e9, 0), creditKey(1, 1)
	for range stats.MaxCredit {
		c.earn(caller, now)
	}
	sameSlot := caller ^ 1<<tagShift
	c.earn(sameSlot, now)
	c.spend(sameSlot, sameSlot, now)
	if _, displacing := c.spend(caller, caller, now); displacing != 1 {
		t.Error("the caller has lost its credits")
	}
	later := now.Add(time.Minute)
	c.earn(sameSlot, later)
	if !c.has(sameSlot, later) {
		t.Error("an idle client keeps its slot")
	}
}

func TestHostsEnterTheTablesOnlyIfServedAndUpToABound(t *testing.T) {
	r := &attemptsRig{now: time.Unix(1e9, 0)}
	r.request("unknown.example", "192.0.2.1", 404)
	r.request("<b>.example", "192.0.2.1", 200)
	if _, hosts := r.sum(); len(hosts) != 1 || !hosts[""] {
		t.Errorf("the hosts are %v", hosts)
	}
	for i := range 2 * stats.MaxHostAttempts {
		r.request(fmt.Sprintf("h%d.example", i), "192.0.2.1", 200)
	}
	got, hosts := r.sum()
	if got.Served != 2*stats.MaxHostAttempts+1 || len(hosts) > stats.MaxHostAttempts || len(hosts) < 2*stats.MaxSeries {
		t.Errorf("%d attempts were served at %d hosts", got.Served, len(hosts))
	}
	r.now = r.now.Add(2 * attemptsIdle)
	if _, hosts := r.sum(); len(hosts)+len(r.tally.attempts.rows) > 0 {
		t.Errorf("%d idle hosts are left", len(hosts))
	}
}

func TestAnOpenConnectionCountsOnce(t *testing.T) {
	r, at := &attemptsRig{now: time.Unix(1e9, 0)}, stats.Place{Kind: stats.ConnectionAttempts, Listener: "db"}
	for _, o := range []Record{{}, {BytesOut: 5}, {BytesOut: 9, Counted: Bytes{Out: 5}}} {
		r.CountOpen(&r.tally, at, netip.IPv6Loopback(), &o, r.now)
	}
	open, _ := r.sum()
	r.Count(&r.tally, at, netip.IPv6Loopback(), &Record{BytesOut: 9, Counted: Bytes{Out: 9}}, r.now)
	if closed, _ := r.sum(); open.Served != 1 || closed != open {
		t.Errorf("got %+v, and then %+v", open, closed)
	}
}
