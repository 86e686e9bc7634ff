package readiness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// firewall runs a portProber in simulated time, with pools of one backend whose port may be blocked.
type firewall struct {
	*portProber
	pools                         []*config.Pool
	blocked                       atomic.Bool
	probes                        atomic.Int32
	requests, responses, failures atomic.Uint64 // of each pool
}

func newFirewall(t *testing.T, pools int) *firewall {
	f := &firewall{portProber: newPortProber(func() {})}
	for i := range pools {
		f.pools = append(f.pools, &config.Pool{Name: fmt.Sprint(i), Backends: []*config.Backend{{Address: "10.0.0.21:80"}}})
	}
	f.connect = func(ctx context.Context, _ netip.Addr, _ string) error {
		if f.probes.Add(1); f.blocked.Load() {
			<-ctx.Done()
			return errors.New("timed out")
		}
		return nil
	}
	loads := func() (all []stats.BackendLoad) {
		for _, p := range f.pools {
			all = append(all, stats.BackendLoad{ID: lb.BackendID{Pool: p.Name}, Requests: f.requests.Load(), Failures: f.failures.Load(),
				Latency: &stats.Timing{Counts: []uint64{f.responses.Load()}}})
		}
		return all
	}
	f.work.Go(func() { f.watch(t.Context(), loads, func() bool { return true }) })
	t.Cleanup(f.work.Wait)
	return f
}

// after measures for some time, while the counters rise, and returns the last results.
func (f *firewall) after(ctx context.Context, d time.Duration, rising ...*atomic.Uint64) (results map[Check]result) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		for _, n := range rising {
			n.Add(1)
		}
		results = map[Check]result{}
		f.measure(ctx, f.pools, results)
	}
	return results
}

func TestAPoolWithoutACheckIsProbedOnlyWhileItsRequestsFailOrStall(t *testing.T) {
	for _, symptom := range []string{"fail", "stall"} {
		synctest.Test(t, func(t *testing.T) {
			f, ctx, c := newFirewall(t, 1), t.Context(), portCheck+"0"
			if r := f.after(ctx, time.Minute, &f.requests, &f.responses)[c]; r.failed || !r.passed.IsZero() || f.probes.Load() > 0 {
				t.Fatalf("a healthy pool got %d probes, and has the result %+v", f.probes.Load(), r)
			}
			f.blocked.Store(true)
			rising := map[string]*atomic.Uint64{"fail": &f.failures, "stall": &f.requests}[symptom]
			if r := f.after(ctx, 2500*time.Millisecond, rising)[c]; !r.failed {
				t.Fatalf("requests %s, and the result is %+v", symptom, r)
			}
			if r := f.after(ctx, time.Minute)[c]; !r.failed || time.Since(r.stale) > portSettle {
				t.Fatalf("without requests, the result is %+v", r)
			}
			f.blocked.Store(false)
			r, probes := f.after(ctx, portSettle)[c], f.probes.Load()
			if f.after(ctx, time.Minute); r.failed || f.probes.Load() != probes {
				t.Fatalf("after the repair, the result is %+v, and %d probes followed", r, f.probes.Load()-probes)
			}
		})
	}
}

func TestAPoolThatHasNeverRespondedIsProbedOnce(t *testing.T) {
	for _, blocked := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			f := newFirewall(t, 1)
			f.blocked.Store(blocked)
			if r := f.after(t.Context(), time.Minute, &f.requests)[portCheck+"0"]; r.failed != blocked || !blocked && f.probes.Load() != 1 {
				t.Errorf("blocked: %v; %d probes, and the result %+v", blocked, f.probes.Load(), r)
			}
		})
	}
}

func TestAPortIsConfirmedByAProbeThatBeginsAfterTheReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, reported := newFirewall(t, 1), time.Now()
		time.Sleep(time.Millisecond)
		(&measurer{ports: f.portProber}).repeat([]Check{portCheck + "0"})
		if r := f.after(t.Context(), time.Second)[portCheck+"0"]; !r.passed.After(reported) || f.probes.Load() != 1 {
			t.Errorf("%d probes, and the result %+v", f.probes.Load(), r)
		}
	})
}

func TestManyBlockedPoolsShareABoundedNumberOfProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFirewall(t, 2*poolsAtOnce)
		f.blocked.Store(true)
		if f.after(t.Context(), 1500*time.Millisecond, &f.failures); f.probes.Load() > poolsAtOnce {
			t.Errorf("%d probes run at once", f.probes.Load())
		}
		for c, r := range f.after(t.Context(), 5*time.Minute) {
			if !r.failed {
				t.Errorf("%s was never probed", c)
			}
		}
	})
}

func TestAPortProbePassesIfAnyBackendAccepts(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	p, dead := newPortProber(nil), &config.Backend{Address: "127.0.0.1:1"}
	if p.anyAccepts(t.Context(), &config.Pool{Backends: []*config.Backend{dead}}) {
		t.Error("a closed port accepts")
	}
	both := &config.Pool{Backends: []*config.Backend{dead, {Address: l.Addr().String()}}}
	if !poll.Until(time.Minute, time.Millisecond, func() bool { return p.anyAccepts(t.Context(), both) }) {
		t.Error("an open port does not accept")
	}
}

// upHealth has the addresses that are up in each pool.
type upHealth struct {
	silentHost
	up string
}

func (h upHealth) Up(pool string) (up []lb.BackendID) {
	for _, address := range strings.Fields(h.up) {
		up = append(up, lb.BackendID{Pool: pool, Address: address})
	}
	return up
}

func TestAPoolThatIsCheckedElsewhereIsProbedAtTheBackendsInUse(t *testing.T) {
	const backup, a, b = "10.0.0.9:80", "10.0.0.1:80", "10.0.0.2:80"
	const all = backup + " " + a + " " + b
	probed := map[Check]string{}
	for _, test := range []struct{ settings, up, want string }{
		{"check: { tcp: true }", all, ""},
		{"check: { tcp: true, port: 80 }", all, ""},
		{"check: { tcp: true, port: 8008 }", all, a + " " + b},
		{"check: { tcp: true, address: 10.0.0.1 }", all, b},
		{"check: { tcp: true, port: 8008 }", backup, backup},
		{"check: { tcp: true, port: 8008 }", "", ""},
		{"check: { tcp: true, port: 8008 }, balance: first", all, a},
		{"check: { tcp: true, port: 8008 }, balance: first", backup + " " + b, b},
	} {
		text := fmt.Appendf(nil, "pools: { db: { %s, backends: [{ address: %q, backup: true }, %q, %q] } }", test.settings, backup, a, b)
		c, err := config.Parse(text, config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, p := range portTargets(c.Pools, upHealth{up: test.up}) {
			for _, b := range p.Backends {
				got = append(got, b.Address)
			}
			check := portCheckOf(p)
			if pool, _ := check.pool(portCheck); pool != "db" || probed[check] != "" && probed[check] != test.want {
				t.Errorf("%+v: the check %q is also that of %q", test, check, probed[check])
			}
			probed[check] = test.want
		}
		if !slices.Equal(got, strings.Fields(test.want)) {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}

func TestTheServerSeesNoConnectionOfAPortProbe(t *testing.T) {
	// The kernel completes the handshake if the test stalls for 200 ms, so it may take several attempts.
	unseen := func() bool {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		raw, err := l.SyscallConn()
		if err := errors.Join(err, connect(t.Context(), netip.Addr{}, l.Addr().String())); err != nil {
			t.Fatal(err)
		}
		queued := 1
		_ = raw.Control(func(fd uintptr) { queued, _ = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 50) })
		return queued == 0
	}
	if !poll.Until(time.Minute, 10*time.Millisecond, unseen) {
		t.Error("each probe leaves a connection to accept")
	}
}
