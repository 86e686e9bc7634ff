package daemon

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The field has every way to forward, in both IP versions, and pools with and without a check.
func TestABackendWithoutItsAgentIsDownForItsServices(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f := newField(t)
	f.replaceInFile("services:\n", `listeners:
  web: { bind: "10.0.1.2:80", protocol: tcp, pool: four }
  wild: { bind: "0.0.0.0:7" }
routes: [{ pool: four }]
services:
  closed: { bind: "192.0.2.1:8", pool: other }
`)
	f.replaceInFile("pools:\n", "pools:\n  other: { backends: [\"10.0.2.2:7\"] }\n")
	f.launchEdge()
	f.awaitProblem("backend other/10.0.2.2:7: is down for service closed: connection refused by gue: the server must listen on 192.0.2.1:8")
	f.awaitProblem("service closed: has no backend that replies to probes")

	f.agent(1, "--remove")
	f.awaitUsable(1)
	f.awaitProblem("backend six/[fd00:3::2]:7: is down for service ipip-six-tcp-4: no reply from 192.0.2.2 by ipip: " +
		"the backend does not run lbd agent --vip 192.0.2.2 --from fd00:1::2")
	for _, s := range fieldServices() {
		f.until(s.name+" avoids the backend", func() bool { return f.servedOnlyBy(s, f.backends[0].Name) })
	}
	f.until("only the pool that a listener shares keeps the backend", func() bool {
		usable := map[string]int{}
		for _, p := range f.edgeStatus().Pools {
			usable[p.Name] = p.Usable
		}
		return usable["four"] == 2 && usable["six"] == 1 && usable["near"] == 1
	})

	f.agent(1)
	f.awaitUsable(2)
	for _, question := range []string{`{"tuple": "10.0.1.2:40000 > 192.0.2.1:7"}`, `{"url": "http://192.0.2.1:7/"}`} {
		if got := f.verdict(question); !strings.Contains(got, "programs on a node cannot reach its services") {
			t.Errorf("%s: %s", question, got)
		}
	}
	if got := f.verdict(`{"tuple": "10.0.0.2:40000 > 192.0.2.1:7"}`); !strings.Contains(got, "sends the flow to backend") {
		t.Errorf("a remote client: %s", got)
	}
}

// The servers listen on their VIPs only. Each service has a pool of its own, and half of these have no check.
func TestADeadUDPServerLosesItsTraffic(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f := newField(t)
	var udp []fieldService
	var pools strings.Builder
	for _, s := range fieldServices() {
		if s.protocol != "udp" {
			continue
		}
		check := ""
		if len(udp)%4%3 == 0 { // both kinds for each IP version
			text := strings.Repeat("odd", 111)
			check = fmt.Sprintf("check: { udp: true, send: %s, receive: %[1]s, interval: 500ms },", text)
		}
		backends := map[string]string{
			"four": `"10.0.2.2:7", "10.0.3.2:7"`, "six": `"[fd00:2::2]:7", "[fd00:3::2]:7"`, "near": `"10.9.0.2:7", "10.9.1.2:7"`,
		}
		fmt.Fprintf(&pools, "  %s: { %s backends: [%s] }\n", s.name, check, backends[s.pool])
		s.pool = s.name
		udp = append(udp, s)
	}
	f.configureServices(udp, 7)
	f.replaceInFile("pools:\n", "pools:\n"+pools.String())
	for _, limit := range []string{"net.ipv4.icmp_ratelimit", "net.ipv6.icmp.ratelimit"} { // five servers die at once
		f.check(f.backends[1].Sysctl(limit, "0"))
	}
	f.startEdge()
	f.awaitUsable(2)
	for _, socket := range f.sockets[f.backends[1].Name] {
		socket.Close()
	}
	f.awaitUsable(1)
	f.awaitProblem("port unreachable (192.0.2.1:7 by ipip)")
	f.awaitProblem("connection refused by ipip: the server must listen on [2001:db8::1]:7")
	for _, s := range udp {
		f.until(s.name+" avoids the backend", func() bool { return f.servedOnlyBy(s, f.backends[0].Name) })
	}
	if got := fmt.Sprint(f.edgeStatus().Problems); strings.Contains(got, "10.0.2.2") ||
		strings.Contains(got, "fd00:2::2") || strings.Contains(got, "10.9.0.2") {
		t.Errorf("the living servers have problems: %s", got)
	}
}

func (f *field) awaitProblem(text string) {
	f.t.Helper()
	f.until(text, func() bool {
		for _, p := range f.edgeStatus().Problems {
			if strings.Contains(string(p.Subject)+": "+p.Text, text) {
				return true
			}
		}
		return false
	})
}

// awaitUsable waits until each of fieldServices has so many usable backends.
func (f *field) awaitUsable(n int) {
	f.t.Helper()
	f.until(fmt.Sprint(n, " usable backends"), func() bool {
		all := f.edgeStatus().Services
		return len(all) > 0 && !slices.ContainsFunc(all, func(s admin.Service) bool { return s.Name != "closed" && s.Usable != n })
	})
}

func (f *field) servedOnlyBy(s fieldService, backend string) bool {
	for range 12 {
		c, err := f.dial(s.protocol, s.vip)
		if err == nil && s.protocol == "udp" {
			err = c.ask()
		}
		if err != nil || c.name != backend {
			return false
		}
	}
	return true
}

func (f *field) verdict(question string) string {
	r, err := f.admin().Post("http://lbd/v1/explain", "application/json", strings.NewReader(question))
	f.check(err)
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	var e admin.Explanation
	if err != nil || json.Unmarshal(text, &e) != nil || e.Verdict == "" {
		return string(text)
	}
	return e.Verdict
}

// Both backends get a smaller MTU, but only one runs its agent again. The other announces an MSS that is too large, so its
// link drops full segments without an ICMP error.
func TestABackendThatLosesLargePacketsIsNamedAndStaysUsable(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f := newField(t)
	f.configureServices(slices.DeleteFunc(fieldServices(), func(s fieldService) bool { return s.protocol != "tcp" }), 7)
	f.ip(f.backends[0], "link set eth0 mtu 1400")
	f.agent(0)
	f.ip(f.backends[1], "link set eth0 mtu 1400")
	f.launchEdge()
	f.awaitProblem("backend four/10.0.3.2:7: gets small packets of service gue-four-tcp-10, but none of 1432 bytes")
	f.awaitProblem("backend six/[fd00:3::2]:7: gets small packets of service gue-six-tcp-12, but none of 1452 bytes")
	s := f.edgeStatus()
	if len(s.Problems) != 2 || slices.ContainsFunc(s.Services, func(v admin.Service) bool { return v.Usable != 2 }) {
		t.Errorf("want only these problems, and all backends usable: %+v\n%+v", s.Problems, s.Services)
	}

	f.agent(1)
	f.until("the problems end", func() bool { s := f.edgeStatus(); return s.State == "serving" && len(s.Problems) == 0 })
}

func TestABackendWithAStrictReversePathFilterIsNamed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	f := newField(t)
	f.configureServices([]fieldService{{"echo", "192.0.2.1", "tcp", "gue", "four"}}, 7)
	warns := func() bool { return strings.Contains(string(f.agent(1)), "note: eth0 has a strict rp_filter") }
	f.check(f.backends[1].Sysctl("net.ipv4.conf.all.rp_filter", "1"))
	if warns() {
		t.Error("the agent warns although the replies leave through eth0")
	}
	f.ip(f.backends[1], "route add 10.0.1.0/24 via 10.0.3.1")
	f.ip(f.backends[1], "route replace default via 10.9.1.1")
	if !warns() {
		t.Error("the agent does not warn")
	}
	f.startEdge()

	f.until("the backend is named", func() bool {
		var clients sync.WaitGroup
		for range 100 {
			clients.Go(func() { _, _ = f.dial("tcp", "192.0.2.1") }) // half of them time out
		}
		clients.Wait()
		return len(f.edgeStatus().Problems) > 0
	})
	f.awaitProblem("backend four/10.0.3.2:7: completes no connections of service echo")
	f.until("only the working backend is credited with connections", func() bool {
		v := f.edgeStatus().Services[0]
		good, bad := v.Members[0], v.Members[1]
		return v.Usable == 2 && good.Incomplete == 0 && bad.Incomplete > good.Connections && bad.Connections < good.Connections/4
	})

	f.check(f.backends[1].Sysctl("net.ipv4.conf.eth0.rp_filter", "2"))
	if warns() {
		t.Error("the agent warns of a loose filter")
	}
}

func (f *field) ip(ns *l4test.Namespace, arguments string) {
	f.t.Helper()
	testenv.NeedPrograms(f.t, "ip")
	if out, err := ns.Command("ip", strings.Fields(arguments)...).CombinedOutput(); err != nil {
		f.t.Fatalf("ip %s: %v\n%s", arguments, err, out)
	}
}
