package daemon

import (
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// newProtectedField starts a node without XDP, whose listeners are no VIPs. It blocks the client.
func newProtectedField(t *testing.T, mode string) *field {
	f := newFieldWithoutBackends(t)
	f.check(os.WriteFile(f.file(), fmt.Appendf(nil, `
node: { name: edge-1, run_dir: %[1]s/run, data_dir: %[1]s/data }
fastpath: { mode: "%[2]s", pins: %[1]s/bpf/edge }
workers: { processes: 1, threads: 1 }
log: { access: "off" }
protect: { block: [10.0.0.0/16, "fd00::/64"], allow: [10.0.1.1/32], packets_per_second: 2 }
listeners: { own: { bind: "10.0.1.2:80" }, all: { bind: "[::]:81" } }
routes: [{ respond: { status: 200, body: served } }]
`, f.dir, mode), 0o644))
	f.launchEdge()
	f.until("serving", func() bool { return f.edgeStatus().State == "serving" })
	return f
}

var protectedAddresses = []string{"10.0.1.2:80", "10.0.1.2:81", "[fd00:1::2]:81"}

// isServed reports whether a request from a host gets its response within 200 ms.
func isServed(from *l4test.Namespace, address string) (served bool) {
	_ = from.Do(func() error {
		c, err := net.DialTimeout("tcp", address, 200*time.Millisecond)
		if err != nil {
			return err
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(200 * time.Millisecond))
		io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
		text, _ := io.ReadAll(c)
		served = strings.HasSuffix(string(text), "served")
		return nil
	})
	return served
}

// counter returns the value of the metric with this reason, as text.
func (f *field) counter(reason string) string {
	r, err := f.admin().Get("http://lbd/metrics")
	f.check(err)
	defer r.Body.Close()
	page, _ := io.ReadAll(r.Body)
	return string(regexp.MustCompile(`(?m)^.*reason="` + reason + `".* [1-9]\d*$`).Find(page))
}

func TestTheKernelProtectsListenersThatAreNoVIPs(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f := newProtectedField(t, "auto")
	for _, address := range protectedAddresses {
		before := f.counter("xdp_blocked")
		f.until("the kernel drops packets to "+address, func() bool {
			if isServed(f.client, address) {
				t.Fatalf("%s serves a blocked source", address)
			}
			return f.counter("xdp_blocked") != before
		})
	}
	f.until("an exempt source is served", func() bool { return isServed(f.router, "10.0.1.2:80") })
	if got := f.counter("xdp_rate_limited"); got != "" {
		t.Errorf("an exempt source is limited: %s", got)
	}
	f.until("another source is limited", func() bool {
		isServed(f.router, "[fd00:1::2]:81")
		return f.counter("xdp_rate_limited") != ""
	})
	if problems := f.edgeStatus().Problems; len(problems) > 0 {
		t.Error(problems)
	}
}

func TestWithoutTheFastPathWorkersBlockAndTheStatusNamesTheLimitOfPackets(t *testing.T) {
	t.Parallel()
	f := newProtectedField(t, "off")
	for _, address := range protectedAddresses {
		f.until("other sources are served", func() bool { return isServed(f.router, address) })
		if isServed(f.client, address) {
			t.Errorf("%s serves a blocked source", address)
		}
	}
	f.awaitProblem("protect: packets_per_second does not limit TCP, because the fast path is off: fastpath.mode is off")
}
