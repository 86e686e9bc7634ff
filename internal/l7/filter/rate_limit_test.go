package filter

import (
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// send passes a request of a client to the filter and returns "ok" or the time to wait.
func send(f *l7.Filter, client string, at time.Time, h ...l7.Field) string {
	s := &l7.Session{Start: at, Request: &l7.Request{Client: netip.AddrPortFrom(netip.MustParseAddr(client), 1), Header: h}}
	res, err := f.Request(s)
	var e *l7.Error
	switch {
	case res == nil && err == nil:
		return "ok"
	case errors.As(err, &e) && e.Status == 429 && e.Reason == lb.RateLimited:
		return fmt.Sprint("wait ", e.RetryAfter.Round(time.Millisecond))
	}
	return fmt.Sprint(res, err)
}

// limit returns a filter with counts of its own.
func limit(t testing.TB, settings string) l7.Filter {
	t.Helper()
	f, err := rateLimit(node(t, settings))
	if err != nil {
		t.Fatal(err)
	}
	counts, err := stock.OwnCounts()
	if err != nil {
		t.Fatal(err)
	}
	stock.Unpack(f).Share(counts)
	return f
}

func TestRateLimit(t *testing.T) {
	type step struct {
		at     time.Duration
		client string
		field  string
		want   string
	}
	for _, c := range []struct {
		name, config string
		steps        []step
	}{
		{"a burst, then the rate", `{ per_second: 10, burst: 2 }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "wait 100ms"},
			{50 * time.Millisecond, "10.0.0.1", "", "wait 50ms"}, {100 * time.Millisecond, "10.0.0.1", "", "ok"},
			{100 * time.Millisecond, "10.0.0.1", "", "wait 100ms"}, {time.Hour, "10.0.0.1", "", "ok"}, {time.Hour, "10.0.0.1", "", "ok"},
			{time.Hour, "10.0.0.1", "", "wait 100ms"}}},
		{"a rate per minute has that many as its burst", `{ rate: 2/m }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "wait 30s"}, {30 * time.Second, "10.0.0.1", "", "ok"}}},
		{"a rate per hour", `{ rate: 1/h }`, []step{
			{0, "10.0.0.1", "", "ok"}, {59 * time.Minute, "10.0.0.1", "", "wait 1m0s"}, {time.Hour, "10.0.0.1", "", "ok"}}},
		{"a rate per second with its own burst", `{ rate: 5/s, burst: 1 }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "wait 200ms"}}},
		{"each client has a limit", `{ per_second: 1, burst: 1 }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.2", "", "ok"}, {0, "10.0.0.1", "", "wait 1s"}}},
		{"the addresses of an IPv6 /64 are one client", `{ per_second: 1, burst: 1, by: client }`, []step{
			{0, "2001:db8::1", "", "ok"}, {0, "2001:db8::2", "", "wait 1s"}, {0, "2001:db8:0:1::1", "", "ok"}}},
		{"an IPv4-mapped address is an IPv4 address", `{ per_second: 1, burst: 1 }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "::ffff:10.0.0.1", "", "wait 1s"}, {0, "::ffff:10.0.0.2", "", "ok"}}},
		{"by header", `{ per_second: 1, burst: 1, by: "header:X-Key" }`, []step{
			{0, "10.0.0.1", "a", "ok"}, {0, "10.0.0.2", "a", "wait 1s"}, {0, "10.0.0.1", "b", "ok"},
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "wait 1s"}}},
		{"by route", `{ per_second: 1, burst: 1, by: route }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.2", "", "wait 1s"}}},
		{"less than one request per second", `{ per_second: 0.1 }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "wait 10s"}}},
		{"the default burst is that of one second", `{ per_second: 3 }`, []step{
			{0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "ok"}, {0, "10.0.0.1", "", "wait 333ms"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := limit(t, c.config)
			start := time.Now()
			for i, s := range c.steps {
				var h []l7.Field
				if s.field != "" {
					h = []l7.Field{{Name: "x-key", Value: s.field}}
				}
				if got := send(&f, s.client, start.Add(s.at), h...); got != s.want {
					t.Errorf("step %d: got %q, want %q", i, got, s.want)
				}
			}
		})
	}
}

func TestClientsThatLackTheKeyOfALimitCountByTheirAddresses(t *testing.T) {
	for _, by := range []string{"header:x-key", "{header.x-key}", "{host}/{query.key|cookie.key}"} {
		p := proxytest.Start(t, All, "trusted: [127.0.0.0/8]\n"+through(`rate_limit: { rate: 1/h, by: "`+by+`" }`, counting(t)))
		for i, c := range []struct {
			client, field string
			want          int
		}{{"1", "a: b", 200}, {"1", "a: b", 429}, {"1", "x-key: ", 429}, {"2", "a: b", 200}} {
			if got := getRaw(t, p, "/", "x-forwarded-for: 192.0.2."+c.client, c.field).StatusCode; got != c.want {
				t.Errorf("by %s, request %d: got %d, want %d", by, i, got, c.want)
			}
		}
	}
}

func TestRateLimitRejectsAHeaderThatIsDropped(t *testing.T) {
	document := "trusted: [10.0.0.0/8]\n" + through(`rate_limit: { per_second: 1, by: "header:api_key" }`, "127.0.0.1:1")
	if _, err := config.Parse([]byte(document), config.Options{Filters: Check()}); err == nil ||
		!strings.Contains(err.Error(), "proxy_headers: { underscores: true }") {
		t.Errorf("got %v, want the setting that keeps the header", err)
	}
	if _, err := config.Parse([]byte("proxy_headers: { underscores: true }\n"+document), config.Options{Filters: Check()}); err != nil {
		t.Error(err)
	}
}

func TestRateLimitRejectsWrongSettings(t *testing.T) {
	for _, c := range []struct{ config, want string }{
		{``, "needs rate, in_flight or both"},
		{`{ by: route }`, "needs rate, in_flight or both"},
		{`{ in_flight: 5, burst: 5 }`, "burst needs rate"},
		{`{ in_flight: 0 }`, "in_flight"},
		{`{ rate: 10/d }`, "with /s, /m or /h"},
		{`{ rate: 0/m }`, "1 to 1000000 requests"},
		{`{ rate: 10/m, per_second: 1 }`, "remove one of them"},
		{`{ per_second: 0 }`, "between 0.001 and 1000000"},
		{`{ per_second: -1 }`, "between 0.001 and 1000000"},
		{`{ per_second: 5, burst: -1 }`, "burst is -1"},
		{`{ per_second: 5, over: country }`, "over"},
		{`{ per_second: 5, by: cookie }`, `1:22: LB`},
		{`{ per_second: 5, by: "header:a b" }`, "not a field name"},
		{`{ per_second: 5, burts: 1 }`, `burst`},
	} {
		_, err := rateLimit(node(t, c.config))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.config, err, c.want)
		}
	}
}

func BenchmarkRateLimit(b *testing.B) {
	f := limit(b, `{ per_second: 1000000, burst: 1000000 }`)
	s := &l7.Session{Start: time.Now(), Request: &l7.Request{Client: netip.MustParseAddrPort("10.0.0.1:1")}}
	b.ReportAllocs()
	for b.Loop() {
		s.Start = s.Start.Add(time.Microsecond)
		f.Request(s)
	}
}

func TestLimitsWithOneNameCountTogether(t *testing.T) {
	for _, over := range []string{"node", "cluster"} {
		routes := func(more string) string {
			return "cluster: { bind: \"127.0.0.1:7946\" }\n" + twoListeners("", strings.ReplaceAll(`
  { match: { path: /a }, filters: [rate_limit: { LIMIT, name: one`+more+` }], respond: {} },
  { match: { path: /b }, filters: [rate_limit: { LIMIT, name: two }], respond: {} },
  { filters: [rate_limit: { LIMIT, name: one }], respond: {} }`, "LIMIT", "per_second: 0.001, burst: 2, over: "+over), "127.0.0.1:2")
		}
		p := proxytest.Start(t, All, routes(""))
		var got []int
		for _, path := range []string{"/a", "/c", "/a", "/c", "/b"} {
			got = append(got, getRaw(t, p, path).StatusCode)
		}
		p.Configure(routes(", in_flight: 5"))
		if got := fmt.Sprint(got, getRaw(t, p, "/a").StatusCode); got != "[200 200 429 429 200] 429" {
			t.Errorf("over %s: got %s", over, got)
		}
	}
	_, err := config.Parse([]byte(twoListeners("filters: [rate_limit: { name: a, per_second: 1 }]",
		"{ filters: [rate_limit: { name: a, per_second: 2 }], respond: {} }", "127.0.0.1:2")), config.Options{Filters: Check()})
	if err == nil || !strings.Contains(err.Error(), "has { per_second: 1, by: client, over: node }") {
		t.Errorf("two rates with one name: got %v", err)
	}
}

func TestWaitAdmitsRequestsUpToItsTime(t *testing.T) {
	f, now := limit(t, "{ per_second: 5, burst: 1, wait: 2s }"), time.Now().Add(time.Hour)
	for i := range 11 {
		if got := send(&f, "192.0.2.1", now); got != "ok" {
			t.Fatalf("request %d: %s", i+1, got)
		}
	}
	if got := send(&f, "192.0.2.1", now); got != "wait 200ms" {
		t.Errorf("request 12: %s", got)
	}
}

func TestALimitDelaysOrOnlyReports(t *testing.T) {
	t.Parallel()
	for _, over := range []string{"node", "cluster"} {
		start := func(settings string) *proxytest.Proxy {
			return proxytest.Start(t, All, "cluster: { bind: \"127.0.0.1:7946\" }\n"+
				through("rate_limit: { over: "+over+", "+settings+" }", reflecting(t, 200)))
		}
		p, began := start("per_second: 20, burst: 1, wait: 1s"), time.Now()
		for range 4 {
			res, err := http.Post(p.URL, "text/plain", strings.NewReader(strings.Repeat("x", 1<<20)))
			if err != nil || res.StatusCode != 200 {
				t.Fatalf("over %s: got %v, %v", over, res, err)
			}
			res.Body.Close()
		}
		if d := time.Since(began); d < 100*time.Millisecond { // the rate demands 150 ms
			t.Errorf("over %s: 4 requests at 20 per second took %v", over, d)
		}
		p = start("per_second: 0.02, burst: 1, wait: 1m, dry_run: true, by: \"header:x-key\"")
		for _, lines := range [][]string{nil, nil, nil, {"x-key: a", "x-key: b"}} {
			if got := getRaw(t, p, "/", lines...).StatusCode; got != 200 {
				t.Errorf("over %s: a dry run responds with %d", over, got)
			}
		}
	}
}

func TestOneKeySetsTheSizeOfAnIPv6Client(t *testing.T) {
	t.Parallel()
	backend := reflecting(t, 200)
	for protect, want := range map[string][4]int{
		"": {200, 429, 200, 200}, "ipv6_prefix: 56": {200, 429, 429, 200}, "ipv6_prefix: 128": {200, 200, 200, 200},
	} {
		for _, by := range []string{"client", `"{query.key|client}"`} {
			p := proxytest.Start(t, All, "trusted: [127.0.0.0/8]\nprotect: { "+protect+" }\n"+
				through("rate_limit: { per_second: 0.001, by: "+by+" }", backend))
			for i, client := range []string{"2001:db8::1", "2001:db8::2", "2001:db8:0:ff::1", "2001:db8:0:100::1"} {
				if got := getRaw(t, p, "/", "x-forwarded-for: "+client).StatusCode; got != want[i] {
					t.Errorf("%q, by %s: %s gets %d, want %d", protect, by, client, got, want[i])
				}
			}
		}
	}
}

func TestEachTranslatedAddressHasItsOwnLimitButStaysIPv6(t *testing.T) {
	t.Parallel()
	backend := reflecting(t, 200)
	for filter, want := range map[string][3]int{
		"rate_limit: { per_second: 0.001 }": {200, 429, 200}, "access: { allow: [192.0.2.0/24] }": {403, 403, 403},
	} {
		p := proxytest.Start(t, All, "trusted: [127.0.0.0/8]\n"+through(filter, backend))
		for i, client := range []string{"64:ff9b::192.0.2.1", "64:ff9b::192.0.2.1", "64:ff9b::192.0.2.2"} {
			if got := getRaw(t, p, "/", "x-forwarded-for: "+client).StatusCode; got != want[i] {
				t.Errorf("%s: request %d gets %d, want %d", filter, i+1, got, want[i])
			}
		}
	}
}
