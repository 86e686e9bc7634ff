package plan

import (
	"reflect"
	"testing"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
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
