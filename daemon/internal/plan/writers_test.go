package plan

import (
	"reflect"
	"testing"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestWritersEndWithTheFirstBackendThatIsUp(t *testing.T) {
	const backup, a, b = "10.0.0.9:1", "10.0.0.1:1", "10.0.0.2:1"
	c, err := config.Parse([]byte(`
listeners: { db: { bind: ":1", protocol: tcp, pool: db } }
pools:
  db: { balance: first, check: { tcp: true }, backends: [{ address: "10.0.0.9:1", backup: true }, "10.0.0.1:1", "10.0.0.2:1"] }
  shared: { backends: ["10.0.0.1:1"] }
`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		backup, a, b lb.Health
		want         []string
	}{
		{lb.Up, lb.Up, lb.Up, []string{a}},
		{lb.Up, lb.Down, lb.Up, []string{b}},
		{lb.Up, lb.Unknown, lb.Up, []string{a, b}},
		{lb.Up, lb.Down, lb.Down, []string{backup}},
		{lb.Down, lb.Busy, lb.Up, []string{b}},
		{lb.Down, lb.Busy, lb.Busy, []string{a, b}},
		{lb.Down, lb.Down, lb.Down, nil},
	} {
		got := WorkerState(Observed{Config: c, Health: map[lb.BackendID]lb.Health{
			{Pool: "db", Address: backup}: test.backup, {Pool: "db", Address: a}: test.a, {Pool: "db", Address: b}: test.b,
		}}).Writers
		if !reflect.DeepEqual(got, map[string][]string{"db": test.want}) {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}

func TestOnlyAStartingNodeAwaitsTheResultsThatItsPoolsNeed(t *testing.T) {
	const first, role = "balance: first, check: { tcp: true }", "check: { redis: primary }"
	for _, test := range []struct {
		settings string
		a, b     lb.Health
		awaits   bool
	}{
		{first, lb.Unknown, lb.Up, true},
		{first, lb.Down, lb.Unknown, true},
		{first, lb.Up, lb.Unknown, false},
		{first, lb.Down, lb.Up, false},
		{first, lb.Down, lb.Down, false},
		{role, lb.Down, lb.Unknown, true},
		{role, lb.Unknown, lb.Up, false},
		{"check: { tcp: true }", lb.Unknown, lb.Unknown, false},
	} {
		c, err := config.Parse([]byte(`pools: { db: { `+test.settings+`, backends: ["10.0.0.1:1", "10.0.0.2:1"] } }`), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		for _, starting := range []bool{true, false} {
			d := Derive(Observed{Config: c, Starting: starting, Sockets: []steering.SteeredBind{{Live: []bool{true}}},
				Health: map[lb.BackendID]lb.Health{
					{Pool: "db", Address: "10.0.0.1:1"}: test.a, {Pool: "db", Address: "10.0.0.2:1"}: test.b,
				}})
			if want := starting && test.awaits; d.Ready == want || d.AwaitsChecks != want {
				t.Errorf("%+v, starting %v: ready %v", test, starting, d.Ready)
			}
		}
	}
}
