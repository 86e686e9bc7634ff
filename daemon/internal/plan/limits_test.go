package plan

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

// lines formats n lines, with the two bytes of each line's number.
func lines(n int, format string) string {
	var text strings.Builder
	for i := 1; i <= n; i++ {
		fmt.Fprintf(&text, format+"\n", i>>8, i&255)
	}
	return text.String()
}

func parsed(t *testing.T, text string) *config.Config {
	t.Helper()
	c, err := config.Parse([]byte(text), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestEachLimitOfTheFastPathIsARefusal(t *testing.T) {
	const xdp, pool = "fastpath: { interfaces: [eth0] }\n", "pools: { p: { backends: [\"10.0.0.2:80\"] } }\n"
	services := func(n int) string {
		return xdp + "services:\n" + lines(n, `  s%[1]d-%[2]d: { bind: "198.18.%[1]d.%[2]d:80", pool: p }`)
	}
	listeners := func(n int, address string) string {
		return "listeners:\n" + lines(n, `  l%[1]d-%[2]d: { bind: "`+address+`:2%[1]d%03[2]d", protocol: tcp, pool: p }`) + pool
	}
	backends := func(n int) string { return "pools:\n  p:\n    backends:\n" + lines(n, `      - "10.1.%d.%d:80"`) }
	for _, c := range []struct {
		text  string
		slots int
		want  string
	}{
		{services(255) + pool, 2, ""},
		{services(256) + pool, 2, "at most 255 services"},
		{services(1) + backends(8191), 2, ""},
		{services(32) + backends(256), 2, "at most 8191 backends of services"},
		{listeners(512, "127.0.0.1"), 32, ""},
		{listeners(513, "127.0.0.1"), 2, "at most 512 addresses of listeners"},
		{"fastpath: { mode: off }\n" + listeners(513, "127.0.0.1"), 300, ""},
		{listeners(512, "127.0.0.1"), 33, "at most 16384 listening sockets"},
		{listeners(1, "127.0.0.1"), 257, "at most 256 worker threads"},
		{listeners(64, "192.0.2.10"), 2, ""},
		{listeners(65, "192.0.2.10"), 2, "at most 64 ports of the VIP 192.0.2.10"},
		{listeners(65, "10.0.0.1"), 2, ""},
	} {
		got := Refusals(Observed{Config: parsed(t, c.text), Addresses: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}, c.slots)
		if c.want == "" && got != nil || c.want != "" && (len(got) != 1 || got[0].Public() != "the fast path holds "+c.want) {
			t.Errorf("%.120s: got %v, want %q", c.text, got, c.want)
		}
	}
}

func TestDiscoveredBackendsShareTheRoomThatIsLeft(t *testing.T) {
	c := parsed(t, `
fastpath: { interfaces: [eth0] }
services:
  huge: { bind: "192.0.2.10:80", pool: huge }
  large: { bind: "192.0.2.10:81", pool: large }
  small: { bind: "192.0.2.10:82", pool: small }
pools:
  huge: { backends: ["10.255.0.1:80"] }
  large: { backends: ["10.255.0.1:80"] }
  small: { backends: ["10.255.0.1:80"] }
`)
	for name, found := range map[string]int{"huge": 20000, "large": 5000, "small": 10} {
		p := c.Pool(name)
		for i := range found {
			p.Backends = append(p.Backends, &config.Backend{Address: fmt.Sprintf("10.1.%d.%d:80", i>>8, i&255), Weight: 1, Found: true})
		}
	}
	d := Derive(Observed{Config: c, Fastpath: "native"})
	for i, want := range []int{4090, 4090, 11} {
		all := d.Steering.Services[i].Backends
		if last := all[len(all)-1]; len(all) != want || last.ID.Address != "10.255.0.1:80" {
			t.Errorf("service %d has %d backends up to %s, want %d with the listed one", i, len(all), last.Address, want)
		}
	}
	if over := d.Steering.Excesses(); len(over) > 0 || !strings.Contains(fmt.Sprint(d.Notes), "huge uses 4089 of 20000") {
		t.Errorf("excesses %v, notes %q", over, d.Notes)
	}
}

func TestOnlyANodeWithVIPsNeedsAPlanToBeReady(t *testing.T) {
	for bind, want := range map[string]bool{"192.0.2.10:80": false, "127.0.0.1:80": true} {
		c := parsed(t, `{ listeners: { l: { bind: "`+bind+`", protocol: tcp, pool: p } }, pools: { p: { backends: ["10.0.0.2:80"] } } }`)
		f := Observed{Config: c, Sockets: []steering.SteeredBind{{Live: []bool{true}}}, Unplanned: true}
		if d := Derive(f); d.Ready != want || d.Announced != nil {
			t.Errorf("%s: ready %t, announced %v", bind, d.Ready, d.Announced)
		}
	}
}
