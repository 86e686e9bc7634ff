package discovered

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/config"
)

func TestFoundBackendsStandBesideTheListedOnes(t *testing.T) {
	c, err := config.Parse([]byte(`
pools:
  app: { discover: { dns: "app.internal:80" }, backends: [{ address: "10.0.0.1:80", weight: 7 }] }
  plain: { backends: ["10.0.0.9:80"] }
  none: { discover: { file: /f } }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var cache Cache
	text := cache.Encode(map[string][]config.Backend{
		"app": {{Address: "10.0.0.1:80", Weight: 1}, {Address: "10.0.0.2:80", Weight: 1, Backup: true},
			{Address: "10.0.0.2:80", Weight: 2}},
		"plain": {{Address: "10.0.0.3:80", Weight: 1}},
		"gone":  {{Address: "10.0.0.4:80", Weight: 1}},
	})
	found, err := cache.Decode(text)
	if err != nil {
		t.Fatal(err)
	}
	with := cache.Merge(c, found)
	want := []*config.Backend{{Address: "10.0.0.1:80", Weight: 7}, {Address: "10.0.0.2:80", Weight: 1, Backup: true, Found: true}}
	if d := cmp.Diff(want, with.Pool("app").Backends); d != "" {
		t.Errorf("pool app (-want +got):\n%s", d)
	}
	if n := len(with.Pool("plain").Backends); n != 1 {
		t.Errorf("a pool that discovers nothing has %d backends, want its 1", n)
	}
	if n := len(c.Pool("app").Backends); n != 1 {
		t.Errorf("the configuration itself has %d backends now, want 1 as before", n)
	}
	if changes := config.Diff(c, with); len(changes) != 1 || changes[0].Backend == nil {
		t.Errorf("the difference is %v, want one backend added", changes)
	}
	if cache.Merge(c, nil) != c {
		t.Error("nothing found makes another configuration")
	}
}

func TestOnlyAPoolWithOtherBackendsIsReplaced(t *testing.T) {
	c, err := config.Parse([]byte(`pools: { a: { discover: { file: /a } }, b: { discover: { file: /b } } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	var supervisor, worker Cache
	send := func(weight int) *config.Config {
		found, err := worker.Decode(supervisor.Encode(map[string][]config.Backend{
			"a": {{Address: "unix:/}\n,"}}, "b": {{Address: "10.0.0.2:80", Weight: weight}},
		}))
		if err != nil {
			t.Fatal(err)
		}
		return worker.Merge(c, found)
	}
	first, second := send(1), send(2)
	if first.Pool("a") != second.Pool("a") || first.Pool("b").Backends[0].Weight != 1 || second.Pool("b").Backends[0].Weight != 2 {
		t.Errorf("got %v, then %v", first.Pools, second.Pools)
	}
}

func TestTheAddressesOfANameTakeThePlaceOfItsEntry(t *testing.T) {
	c, err := config.Parse([]byte(`
pools:
  app:
    backends: [{ address: "b:80", weight: 3 }, "10.0.0.9:80", "none:80", { address: "a:80", backup: true }, "six:80", "twin:80"]
    discover: { dns: "more:80" }
  six: { bind: "fd00::100", backends: ["b:80", "a:80"] }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	answers := map[string][]config.Backend{
		"a:80":    {{Address: "10.0.0.1:80"}},
		"b:80":    {{Address: "10.0.0.2:80"}, {Address: "10.0.0.3:80"}, {Address: "[fd00::2]:80"}},
		"six:80":  {{Address: "[fd00::6]:80"}},
		"twin:80": {{Address: "10.0.0.9:80"}},
		"more:80": {{Address: "10.0.0.1:80", Weight: 1}, {Address: "10.0.0.7:80", Weight: 1}},
	}
	found := map[string][]config.Backend{}
	for _, p := range c.Pools {
		found[p.Name] = Collect(p, func(d config.Discovery) []config.Backend { return answers[d.DNS] })
	}
	var cache Cache
	if found, err = cache.Decode(cache.Encode(found)); err != nil {
		t.Fatal(err)
	}
	for pool, want := range map[string][]*config.Backend{
		"app": {
			{Address: "10.0.0.2:80", Name: "b:80", Weight: 3}, {Address: "10.0.0.3:80", Name: "b:80", Weight: 3},
			{Address: "10.0.0.9:80", Weight: 1}, {Address: "10.0.0.1:80", Name: "a:80", Weight: 1, Backup: true},
			{Address: "[fd00::6]:80", Name: "six:80", Weight: 1}, {Address: "10.0.0.7:80", Weight: 1, Found: true},
		},
		"six": {{Address: "[fd00::2]:80", Name: "b:80", Weight: 1}},
	} {
		if d := cmp.Diff(want, cache.Merge(c, found).Pool(pool).Backends); d != "" {
			t.Errorf("pool %s (-want +got):\n%s", pool, d)
		}
	}
	if got := cache.Merge(c, nil).Pool("app").Backends; len(got) != 1 {
		t.Errorf("without answers, the pool has %d backends, want the one with an address", len(got))
	}
}

func TestNamesHaveTheIPVersionOfTheirNATService(t *testing.T) {
	const six = `a: { bind: "[fd00::50]:80", protocol: tcp, forward: nat, pool: w }`
	const four = `b: { bind: "10.0.0.50:80", protocol: tcp, forward: nat, pool: w }`
	found := map[string][]config.Backend{"w": {{Address: "10.0.0.1:80", Name: "web:80"}, {Address: "[fd00::1]:80", Name: "web:80"}}}
	for services, want := range map[string]string{six: "[fd00::1]:80", four: "10.0.0.1:80", six + ", " + four: "10.0.0.1:80"} {
		text := "fastpath: { interfaces: [eth0] }\npools: { w: { backends: ['web:80'] } }\nservices: { " + services + " }"
		c, err := config.Parse([]byte(text), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		if got := new(Cache).Merge(c, found).Pools[0].Backends; len(got) != 1 || got[0].Address != want {
			t.Errorf("%s: got %v, want %s", services, got, want)
		}
	}
}

func TestADualStackPodGetsTheAddressThatItsPoolCanReach(t *testing.T) {
	for bind, want := range map[string]string{
		"": "10.0.0.1:80 fd00::1", `bind: 10.0.0.9, `: "10.0.0.1:80 invalid IP", `bind: "fd00::9", `: "[fd00::1]:80 invalid IP",
	} {
		c, err := config.Parse([]byte("pools: { app: { "+bind+"discover: { kubernetes: shop } } }"), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		found := map[string][]config.Backend{"app": {{Address: "10.0.0.1:80", IPv6: netip.MustParseAddr("fd00::1")}}}
		b := new(Cache).Merge(c, found).Pool("app").Backends[0]
		if got := fmt.Sprint(b.Address, " ", b.IPv6); got != want {
			t.Errorf("%sgot %s, want %s", bind, got, want)
		}
	}
}
