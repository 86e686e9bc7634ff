package verdict

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// A serviceSite simulates the counters of one L4 service on each node of a cluster.
type serviceSite struct {
	now      time.Time
	random   *rand.Rand
	weights  []int
	byFlow   bool
	dead     []int // the backends whose replies are lost
	counters [][]steering.BackendTraffic
	nodes    []Services
}

func newServiceSite(seed uint64, nodes int, weights ...int) *serviceSite {
	s := &serviceSite{now: time.Unix(1e9, 0), random: rand.New(rand.NewPCG(seed, 0)), weights: weights, byFlow: true}
	s.nodes = make([]Services, nodes)
	for range nodes {
		s.counters = append(s.counters, make([]steering.BackendTraffic, len(weights)))
	}
	s.step()
	return s
}

// flow returns the backend that the hash selects for a new flow, and its counters on the flow's node.
func (s *serviceSite) flow() (backend int, counters *steering.BackendTraffic) {
	total := 0
	for _, w := range s.weights {
		total += w
	}
	for n := s.random.IntN(total); n >= s.weights[backend]; backend++ {
		n -= s.weights[backend]
	}
	return backend, &s.counters[s.random.IntN(len(s.nodes))][backend]
}

// connect adds real clients. They send three SYNs before they give up.
func (s *serviceSite) connect(clients int) {
	for range clients {
		if backend, c := s.flow(); slices.Contains(s.dead, backend) {
			c.SYNs += 3
		} else {
			c.SYNs, c.Later = c.SYNs+1, c.Later+5
		}
	}
}

func (s *serviceSite) flood(syns int) {
	for range syns {
		_, c := s.flow()
		c.SYNs++
	}
}

// download adds the segments of long connections to some backends.
func (s *serviceSite) download(backends ...int) {
	for _, counters := range s.counters {
		for _, b := range backends {
			counters[b].Later += 100000
		}
	}
}

// step lets 2 s pass, and returns the subjects of the problems.
func (s *serviceSite) step() (subjects []string) {
	s.now = s.now.Add(2 * time.Second)
	var reports []*Report
	for n, counters := range s.counters {
		for b := range counters {
			counters[b].ID, counters[b].Weight = terms.BackendID{Pool: "app", Address: fmt.Sprint(b)}, s.weights[b]
		}
		s.nodes[n].Add(s.now, []steering.ServiceTraffic{{Name: "web", ByFlow: s.byFlow, Backends: counters}})
		reports = append(reports, &Report{Node: fmt.Sprint(n), Stalls: s.nodes[n].Stalls()})
	}
	problems, _ := Judge(reports...)
	for _, p := range problems {
		subjects = append(subjects, string(p.Subject))
	}
	return subjects
}

// after runs steps with so many clients in each, and returns the subjects of the problems at the end.
func (s *serviceSite) after(steps, clients int) (subjects []string) {
	for range steps {
		s.connect(clients)
		subjects = s.step()
	}
	return subjects
}

func TestAServiceBackendThatCompletesNoConnectionsIsNamedUntilItDoes(t *testing.T) {
	for _, c := range []struct {
		nodes, clients int
		weights, dead  []int
	}{
		{1, 20, []int{1, 1}, []int{1}},
		{3, 20, []int{1, 1, 1}, []int{1}},
		{3, 40, []int{1, 1, 1}, []int{0, 2}},
		{3, 100, []int{10, 10, 1}, []int{2}},
		{1, 5000, []int{1, 1, 1, 0}, []int{0}},
	} {
		for seed := range uint64(10) {
			s := newServiceSite(seed, c.nodes, c.weights...)
			s.flood(10000)
			s.step()
			s.after(10, c.clients)
			s.dead = c.dead
			var want []string
			for _, b := range c.dead {
				want = append(want, fmt.Sprint("backend app/", b))
			}
			if got := s.after(15, c.clients); !slices.Equal(got, want) {
				t.Errorf("%+v: after 30 s, the problems are %q", c, got)
			}
			s.dead = nil
			if got := s.after(5, c.clients); got != nil {
				t.Errorf("%+v: 10 s after the repair, the problems are %q", c, got)
			}
		}
	}
}

func TestFloodsAndUnevenClientsNameNoServiceBackend(t *testing.T) {
	for name, traffic := range map[string]func(s *serviceSite, step int){
		"a flood alone":                func(s *serviceSite, _ int) { s.flood(300) },
		"a flood and clients":          func(s *serviceSite, _ int) { s.flood(300); s.connect(3) },
		"a flood and downloads":        func(s *serviceSite, _ int) { s.flood(300); s.download(0, 1) },
		"a slow flood and downloads":   func(s *serviceSite, step int) { s.flood(4); s.download(0, 1); s.connect(step % 30 / 29) },
		"one flow floods":              func(s *serviceSite, _ int) { s.counters[0][2].SYNs += 300; s.download(0, 1) },
		"one flow floods, and clients": func(s *serviceSite, _ int) { s.counters[0][2].SYNs += 300; s.connect(2) },
		"two kinds of floods":          func(s *serviceSite, _ int) { s.counters[0][2].SYNs += 300; s.flood(300) },
		"all backends are dead":        func(s *serviceSite, _ int) { s.dead = []int{0, 1, 2}; s.connect(50) },
		"affinity and a flood from one client": func(s *serviceSite, _ int) {
			s.byFlow, s.dead = false, []int{2}
			s.connect(50)
		},
		"the weights change during a flood": func(s *serviceSite, step int) {
			s.weights[2] = 100
			s.flood(300)
			s.download(0, 1)
			s.weights[2] = 1 + step%2
		},
	} {
		for _, nodes := range []int{1, 3, 20} {
			s := newServiceSite(1, nodes, 1, 1, 3)
			for step := range 3000 / nodes {
				traffic(s, step)
				if got := s.step(); got != nil {
					t.Errorf("%s, %d nodes: step %d has the problems %q", name, nodes, step, got)
					break
				}
			}
		}
	}
}

func TestAStallEndsWithADrainOrAfterTenMinutesWithoutSYNs(t *testing.T) {
	for name, end := range map[string]func(*serviceSite) []string{
		"drain":   func(s *serviceSite) []string { s.weights[1] = 0; return s.step() },
		"silence": func(s *serviceSite) []string { return s.after(301, 0) },
	} {
		s := newServiceSite(1, 1, 1, 1)
		s.dead = []int{1}
		s.after(10, 100)
		if s.after(200, 0) == nil {
			t.Errorf("%s: the backend is not named", name)
		}
		if got := end(s); got != nil {
			t.Errorf("%s: the problems are %q", name, got)
		}
	}
}

func TestAHandshakeThatSpansTwoReadingsIsNotIncomplete(t *testing.T) {
	s := newServiceSite(1, 1, 1, 1)
	s.counters[0][0].SYNs, s.counters[0][1].SYNs = 7, 7
	s.step()
	s.counters[0][0].Later = 7
	s.after(2, 0)
	if good, bad := s.nodes[0].Incomplete("web", "0"), s.nodes[0].Incomplete("web", "1"); good != 0 || bad != 7 {
		t.Errorf("%v and %v SYNs are incomplete, want 0 and 7", good, bad)
	}
}
