package plan

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func databasePool(addresses ...string) *config.Config {
	p := &config.Pool{Name: "db", Balance: "first", Check: &config.Check{Redis: &config.RedisCheck{Role: config.Primary}}}
	for _, a := range addresses {
		p.Backends = append(p.Backends, &config.Backend{Address: a, Weight: 1})
	}
	return &config.Config{Pools: []*config.Pool{p}}
}

// Results change on single nodes, nodes restart with old files, and partitions let them select on their own.
func TestNodesAgreeOnAPrimaryAndKeepItWhileItPassesOnOne(t *testing.T) {
	t.Parallel()
	addresses := []string{"a:1", "b:1", "c:1"}
	id := func(address string) terms.BackendID { return terms.BackendID{Pool: "db", Address: address} }
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		nodes := make([]Observed, 1+r.IntN(4))
		for i := range nodes {
			nodes[i] = Observed{Config: databasePool(addresses...), Health: map[terms.BackendID]terms.Health{}}
		}
		reconcile := func(i int) {
			var peers []Primaries
			for k, peer := range nodes {
				if k != i {
					peers = append(peers, peer.Primaries)
				}
			}
			nodes[i].Primaries = NextPrimaries(nodes[i], peers)
		}
		passes := func(address string) bool {
			return slices.ContainsFunc(nodes, func(f Observed) bool { return f.Health[id(address)] == terms.Up })
		}
		files := []Primaries{nil}
		for step := range 60 {
			before, i, event := nodes[0].Primaries["db"].Address, r.IntN(len(nodes)), r.IntN(10)
			restarts, isolated := event == 0, event == 1
			for _, a := range addresses {
				nodes[i].Health[id(a)] = []terms.Health{terms.Up, terms.Down, terms.Busy}[r.IntN(3)]
			}
			if restarts {
				results := nodes[i].Health
				nodes[i].Health = nil
				if passes(before) {
					nodes[i].Primaries = files[r.IntN(len(files))]
				}
				reconcile(i)
				nodes[i].Health = results
			}
			if isolated {
				nodes[i].Primaries = NextPrimaries(nodes[i], nil)
			}
			reconcile(i)
			for range 3 {
				for _, k := range r.Perm(len(nodes)) {
					reconcile(k)
				}
			}
			now := nodes[0].Primaries["db"].Address
			isContested := slices.ContainsFunc(nodes, func(f Observed) bool {
				return f.Primaries["db"].Contested && f.Health[id(now)] == terms.Busy
			})
			switch {
			case slices.ContainsFunc(nodes, func(f Observed) bool { return f.Primaries["db"].Address != now }):
				t.Fatalf("seed %d, step %d: the nodes disagree", seed, step)
			case now != before && passes(before) && !isolated:
				t.Fatalf("seed %d, step %d: %s replaces %s, which passes", seed, step, now, before)
			case now != before && !passes(now):
				t.Fatalf("seed %d, step %d: %s takes over without passing", seed, step, now)
			case !passes(now) && !isContested && slices.ContainsFunc(addresses, passes) &&
				!slices.ContainsFunc(nodes, func(f Observed) bool { return len(f.Health) == 0 }):
				t.Fatalf("seed %d, step %d: %s fails everywhere, but stays", seed, step, now)
			}
			files = append(files, nodes[0].Primaries)
		}
	}
}

func TestABusyPrimaryYieldsToASuccessorButNotToItsPredecessor(t *testing.T) {
	t.Parallel()
	const states = "?udb" // in the order of terms.Health
	for steps, want := range map[string]string{
		"du uu ub":    "b:1",
		"du uu ub ud": "a:1",
		"du db ub":    "a:1",
		"du uu du ub": "a:1",
	} {
		f := Observed{Config: databasePool("a:1", "b:1"), Health: map[terms.BackendID]terms.Health{}}
		for step := range strings.FieldsSeq(steps) {
			for i, b := range f.Config.Pools[0].Backends {
				f.Health[b.ID("db")] = terms.Health(strings.IndexByte(states, step[i]))
			}
			f.Primaries = NextPrimaries(f, nil)
		}
		if s := WorkerState(f); !slices.Equal(s.Writers["db"], []string{want}) {
			t.Errorf("%s: the writers are %v, want %s", steps, s.Writers, want)
		}
	}
}

func TestADatabaseOfAnyRoleKeepsItsClientsWhileItIsWritable(t *testing.T) {
	t.Parallel()
	// Each step has the state of both backends: up, down, or up and read-only.
	for steps, want := range map[string]string{
		"uu du uu":    "b:1",
		"uu dr du uu": "b:1",
		"ur dr ur":    "a:1",
		"uu du uu ur": "a:1",
		"uu du ru":    "b:1",
		"ru":          "a:1",
	} {
		nodes := make([]Observed, 3)
		for step := range strings.FieldsSeq(steps) {
			for round := range 3 * len(nodes) {
				f := &nodes[round%len(nodes)]
				f.Config, f.Health, f.ReadOnly = databasePool("a:1", "b:1"), map[terms.BackendID]terms.Health{}, map[string][]string{}
				f.Config.Pools[0].Check.Redis.Role = "any"
				for i, b := range f.Config.Pools[0].Backends {
					f.Health[b.ID("db")] = map[byte]terms.Health{'u': terms.Up, 'r': terms.Up, 'd': terms.Down}[step[i]]
					if step[i] == 'r' {
						f.ReadOnly["db"] = append(f.ReadOnly["db"], b.Address)
					}
				}
				f.Primaries = NextPrimaries(*f, []Primaries{nodes[(round+1)%3].Primaries, nodes[(round+2)%3].Primaries})
			}
		}
		for _, f := range nodes {
			if s := WorkerState(f); !slices.Equal(s.Writers["db"], []string{want}) {
				t.Errorf("%s: the writers are %v, want %s", steps, s.Writers, want)
			}
		}
	}
}

func TestAPrimaryFollowsItsNameTheMajorityAndTheOperator(t *testing.T) {
	t.Parallel()
	serves := Primaries{"db": {Address: "b:1", Term: 1, Passes: true}}
	for _, test := range []struct {
		name    string
		own     Primary
		peers   []Primaries
		drained bool // b
		want    string
	}{
		{name: "a new address", own: Primary{Address: "old:1", Name: "b.example:1"}, want: "b:1"},
		{name: "removed", own: Primary{Address: "old:1"}, want: "a:1"},
		{name: "drained", own: serves["db"], drained: true, want: "a:1"},
		{name: "the minority of a partition", own: Primary{Address: "a:1", Term: 2}, peers: []Primaries{serves, serves}, want: "b:1"},
		{
			name: "the newer of two", own: Primary{Address: "b:1", Term: 2},
			peers: []Primaries{{"db": {Address: "a:1", Term: 1, Passes: true}}}, want: "b:1",
		},
	} {
		a, b := terms.BackendID{Pool: "db", Address: "a:1"}, terms.BackendID{Pool: "db", Address: "b:1"}
		f := Observed{
			Config: databasePool("a:1", "b:1"), Primaries: Primaries{"db": test.own},
			Health: map[terms.BackendID]terms.Health{a: terms.Up, b: terms.Up},
		}
		f.Config.Pools[0].Backends[1].Name = "b.example:1"
		f.Overrides.Backends = map[terms.BackendID]state.Admin{b: {Drain: test.drained}}
		f.Primaries = NextPrimaries(f, test.peers)
		if s := WorkerState(f); s.Primaries["db"] != test.want || !slices.Equal(s.Writers["db"], []string{test.want}) {
			t.Errorf("%s: the primary is %v and the writers are %v, want %s", test.name, s.Primaries, s.Writers, test.want)
		}
	}
}
