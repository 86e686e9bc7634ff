package plan

import (
	"reflect"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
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
		backup, a, b terms.Health
		want         []string
	}{
		{terms.Up, terms.Up, terms.Up, []string{a}},
		{terms.Up, terms.Down, terms.Up, []string{b}},
		{terms.Up, terms.Unknown, terms.Up, []string{a, b}},
		{terms.Up, terms.Down, terms.Down, []string{backup}},
		{terms.Down, terms.Busy, terms.Up, []string{b}},
		{terms.Down, terms.Busy, terms.Busy, []string{a, b}},
		{terms.Down, terms.Down, terms.Down, nil},
	} {
		got := WorkerState(Observed{Config: c, Health: map[terms.BackendID]terms.Health{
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
		a, b     terms.Health
		awaits   bool
	}{
		{first, terms.Unknown, terms.Up, true},
		{first, terms.Down, terms.Unknown, true},
		{first, terms.Up, terms.Unknown, false},
		{first, terms.Down, terms.Up, false},
		{first, terms.Down, terms.Down, false},
		{role, terms.Down, terms.Unknown, true},
		{role, terms.Unknown, terms.Up, false},
		{"check: { tcp: true }", terms.Unknown, terms.Unknown, false},
	} {
		c, err := config.Parse([]byte(`pools: { db: { `+test.settings+`, backends: ["10.0.0.1:1", "10.0.0.2:1"] } }`), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		for _, starting := range []bool{true, false} {
			d := Derive(Observed{Config: c, Starting: starting, Sockets: []steering.SteeredBind{{Live: []bool{true}}},
				Health: map[terms.BackendID]terms.Health{
					{Pool: "db", Address: "10.0.0.1:1"}: test.a, {Pool: "db", Address: "10.0.0.2:1"}: test.b,
				}})
			if want := starting && test.awaits; d.Ready == want || d.AwaitsChecks != want {
				t.Errorf("%+v, starting %v: ready %v", test, starting, d.Ready)
			}
		}
	}
}
