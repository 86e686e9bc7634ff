package balance

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func candidates(weights ...int) []Candidate {
	out := make([]Candidate, len(weights))
	for i, w := range weights {
		out[i] = Candidate{Name: fmt.Sprintf("10.0.%d.%d:80", i/256, i%256), Weight: w, Active: new(atomic.Int64), Stats: new(Stats)}
	}
	return out
}

func randomOptions(random *rand.Rand) PickOptions {
	return PickOptions{Random: random.Uint64(), Key: random.Uint64()}
}

func build(t testing.TB, name string, c []Candidate) Balancer {
	b, err := New(name, c, Options{})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// names of all balancers, in order.
func names() []string {
	var all []string
	for name := range builders {
		all = append(all, name)
	}
	slices.Sort(all)
	return all
}

func TestRoundRobinIsSmooth(t *testing.T) {
	for _, c := range []struct {
		weights []int
		want    string
	}{
		{[]int{1, 1, 1}, "abcabcabcabc"},
		{[]int{7, 7}, "abababababab"},
		{[]int{2, 1}, "abaabaabaaba"},
		{[]int{10, 20, 10}, "abcbabcbabcb"},
		{[]int{5, 1, 1}, "aacaabaaacaabaaacaaba"},
		{[]int{0, 1, 0}, "bbbbbbbbbbbb"},
		{[]int{20, 1, 1, 1, 1, 1}, "afaaaaeaaaadaaaacaaaabaaaa"}, // uses the list of turns
	} {
		b := build(t, "round_robin", candidates(c.weights...))
		var got strings.Builder
		for range len(c.want) {
			got.WriteByte(byte('a' + b.Pick(PickOptions{})))
		}
		if got.String() != c.want {
			t.Errorf("weights %v: got %s, want %s", c.weights, got.String(), c.want)
		}
	}
}

// Frequent health changes build a balancer again after a few picks.
func TestNewBalancersStartWithDifferentBackends(t *testing.T) {
	for _, name := range []string{"round_robin", "least_request", "random", "ewma"} {
		random, got := rand.New(rand.NewPCG(1, 2)), make([]int, 4)
		for range 4000 {
			got[build(t, name, candidates(1, 1, 1, 1)).Pick(randomOptions(random))]++
		}
		if slices.Min(got) < 800 {
			t.Errorf("%s: the first picks are %v of 4000", name, got)
		}
	}
}

func TestTheListOfTurnsEqualsTheirCalculation(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		weights := rapid.SliceOfN(rapid.IntRange(1, 40), 1, 20).Draw(t, "weights")
		walk, scheduled := newRoundRobin(candidates(weights...),
			Options{}).(*roundRobin), newRoundRobin(candidates(weights...), Options{}).(*roundRobin)
		sum := uint64(0)
		for _, w := range walk.weight {
			sum += w
		}
		walk.turns = nil
		scheduled.schedule(sum)
		for k := range 2 * sum {
			if got, want := scheduled.Pick(PickOptions{}), walk.Pick(PickOptions{}); got != want {
				t.Fatalf("weights %v, turn %d: got %d, want %d", weights, k, got, want)
			}
		}
	})
}

// In as many picks as the sum of the weights, each candidate gets exactly its weight. At
// any time it differs from its share by little more than one round.
func TestRoundRobinIsExact(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		weights := rapid.SliceOfN(rapid.IntRange(0, 20), 1, 12).Draw(t, "weights")
		sum := 0
		for _, w := range weights {
			sum += w
		}
		b, _ := New("round_robin", candidates(weights...), Options{})
		got := make([]int, len(weights))
		for k := range 3 * sum {
			got[b.Pick(PickOptions{})]++
			for i, n := range got {
				want := float64(k+1) * float64(weights[i]) / float64(sum)
				if math.Abs(float64(n)-want) > 2+float64(len(weights))*float64(weights[i])/float64(sum)*2 {
					t.Fatalf("weights %v, after %d picks: candidate %d got %d, its share is %.1f", weights, k+1, i, n, want)
				}
			}
		}
		for i, n := range got {
			if n != 3*weights[i] {
				t.Fatalf("weights %v: candidate %d got %d, want %d", weights, i, n, 3*weights[i])
			}
		}
	})
}

func TestIdleBackendsShareByWeight(t *testing.T) {
	for _, name := range names() {
		for _, weights := range [][]int{{1, 1}, {1, 1, 1, 1, 1}, {3, 1}, {1, 2, 3, 4}, {100, 1, 0, 1}, {1}} {
			t.Run(fmt.Sprint(name, weights), func(t *testing.T) {
				b, random := build(t, name, candidates(weights...)), rand.New(rand.NewPCG(1, 2))
				const picks = 100_000
				got, sum := make([]int, len(weights)), 0
				for _, w := range weights {
					sum += w
				}
				for range picks {
					got[b.Pick(randomOptions(random))]++
				}
				for i, n := range got {
					share := float64(weights[i]) / float64(sum)
					sigma := math.Sqrt(picks * share * (1 - share))
					if name == "ring_hash" { // the distances of its points vary
						sigma = math.Hypot(sigma, picks*math.Sqrt(share*(1-share)/float64(len(b.(*ringHash).points))))
					}
					if math.Abs(float64(n)-picks*share) > 5*sigma+2 {
						t.Errorf("candidate %d got %d of %d, its share is %.0f", i, n, picks, picks*share)
					}
				}
			})
		}
	}
}

func TestExcludedBackendsAreNotPicked(t *testing.T) {
	for _, name := range names() {
		t.Run(name, func(t *testing.T) {
			rapid.Check(t, func(t *rapid.T) {
				weights := rapid.SliceOfN(rapid.IntRange(0, 1000), 0, 8).Draw(t, "weights")
				b, _ := New(name, candidates(weights...), Options{})
				want := 0
				for _, w := range weights {
					if w > 0 {
						want++
					}
				}
				var excluded []int
				for {
					i := b.Pick(PickOptions{
						Random: rapid.Uint64().Draw(t, "random"), Key: rapid.Uint64().Draw(t, "key"), Excluded: excluded,
					})
					if i < 0 {
						break
					}
					if slices.Contains(excluded, i) || weights[i] == 0 {
						t.Fatalf("weights %v, excluded %v: got %d", weights, excluded, i)
					}
					excluded = append(excluded, i)
				}
				if len(excluded) != want {
					t.Fatalf("weights %v: only %v were picked", weights, excluded)
				}
			})
		})
	}
}

func TestEquallyGoodBackendsAreUsedInTurns(t *testing.T) {
	for _, name := range []string{"least_request", "ewma"} {
		c := candidates(1, 1, 1, 1, 1)
		for i := range c {
			c[i].Active.Store(1)
			c[i].Stats.Begin(0)
		}
		b, random := build(t, name, c), rand.New(rand.NewPCG(1, 2))
		last := b.Pick(randomOptions(random))
		for range 1000 {
			got := b.Pick(randomOptions(random))
			if want := (last + 1) % len(c); got != want {
				t.Fatalf("%s: after %d follows %d, want %d", name, last, got, want)
			}
			last = got
		}
	}
}

func TestLeastRequestAvoidsABusyBackend(t *testing.T) {
	c := candidates(1, 1, 1, 1)
	c[2].Active.Store(50)
	b, random := build(t, "least_request", c), rand.New(rand.NewPCG(1, 2))
	got := make([]int, 4)
	for range 64_000 {
		got[b.Pick(randomOptions(random))]++
	}
	if got[2] != 0 {
		t.Errorf("the busy backend got %d of 64000", got[2])
	}
}

func TestBeingIdleEarnsABoundedShare(t *testing.T) {
	for _, weights := range [][]int{{1, 1}, {1, 1, 1}, {5, 95}, {1, 2, 3, 4}} {
		c, total := candidates(weights...), weights[0]
		for _, busy := range c[1:] {
			total += busy.Weight
			for range 100 {
				busy.Stats.Begin(0)
			}
		}
		b, random, got := build(t, "ewma", c), rand.New(rand.NewPCG(1, 2)), 0
		for range 100 * total {
			if b.Pick(randomOptions(random)) == 0 {
				got++
			}
		}
		if share := float64(got) / float64(100*weights[0]); share < 1.5 || share > 1.6 {
			t.Errorf("weights %v: the idle backend got %.2f times its share", weights, share)
		}
	}
}

func TestRetriesEarnNoTurns(t *testing.T) {
	c := candidates(1, 1, 1)
	b, random, got := build(t, "ewma", c), rand.New(rand.NewPCG(1, 2)), 0
	var tickets [2]Ticket
	for range 300 {
		for i := range tickets {
			tickets[i] = c[1+i].Stats.Begin(0)
		}
		if b.Pick(randomOptions(random)) == 0 {
			got++
		}
		for i, ticket := range tickets {
			c[1+i].Stats.End(ticket, true)
		}
		for range 3 { // a whole round, in which no candidate is busy
			retry := randomOptions(random)
			retry.Excluded = []int{len(c)}
			b.Pick(retry)
		}
	}
	if got > 160 {
		t.Errorf("the idle backend got %d of 300 first attempts", got)
	}
}

func TestLongQueuesAreNotEvenedOut(t *testing.T) {
	for hasLongQueues, want := range map[bool]int{false: 158, true: 100} {
		c := candidates(1, 1)
		for range 400 {
			c[0].Stats.Begin(0)
		}
		for range 1000 {
			c[1].Stats.Begin(0)
		}
		b, random, got := build(t, "ewma", c), rand.New(rand.NewPCG(1, 2)), 0
		for range 200 {
			if b.Pick(PickOptions{Random: random.Uint64(), HasLongQueues: hasLongQueues}) == 0 {
				got++
			}
		}
		if got < want-2 || got > want+2 {
			t.Errorf("with HasLongQueues %t, the shorter queue got %d of 200 requests, want about %d", hasLongQueues, got, want)
		}
	}
}

func TestABackendIsSlowOnlyBesideItsPastOrAMajority(t *testing.T) {
	for name, c := range map[string]struct {
		before, after []time.Duration // latencies in ms
		isSlow        bool            // the first backend
	}{
		"one of two becomes slow":   {[]time.Duration{80, 80}, []time.Duration{400, 80}, true},
		"all become slow":           {[]time.Duration{80, 80}, []time.Duration{400, 400}, false},
		"the other becomes fast":    {[]time.Duration{80, 80}, []time.Duration{80, 0}, false},
		"most become fast":          {[]time.Duration{80, 80, 80}, []time.Duration{80, 0, 0}, false},
		"one of three is fast":      {[]time.Duration{80, 80, 0}, []time.Duration{80, 80, 0}, false},
		"one of three is slow":      {[]time.Duration{400, 80, 80}, []time.Duration{400, 80, 80}, true},
		"a wrong page is corrected": {[]time.Duration{0, 80, 80}, []time.Duration{80, 80, 80}, false},
	} {
		var m Monitor
		members, now := candidates(slices.Repeat([]int{1}, len(c.before))...), time.Duration(0)
		m.Configure(Policy{}, members)
		for round := range 330 {
			latencies := c.before
			if round >= 300 {
				latencies = c.after
			}
			for i, ms := range latencies {
				now += time.Second
				m.Observe(members[i].Stats, now, &Outcome{Latency: ms * time.Millisecond})
			}
		}
		if s := members[0].Stats; s.Slowness() > 0 != c.isSlow || s.penalty.Load() > 0 != c.isSlow {
			t.Errorf("%s: slowness %d, penalty %d %%", name, s.Slowness(), s.penalty.Load())
		}
	}
}

// 64 clients send one request after another to backends of different speed. The requests in
// progress per weight must be nearly equal.
func TestLeastRequestBalancesTheLoad(t *testing.T) {
	for _, c := range []struct {
		weights, speed []int // backend i completes a request every speed[i] steps
	}{
		{[]int{1, 1, 1, 1}, []int{1, 1, 1, 1}},
		{[]int{1, 1, 1, 1}, []int{1, 1, 1, 8}},
		{[]int{1, 1, 2, 4}, []int{4, 4, 2, 1}},
	} {
		cs := candidates(c.weights...)
		b, random := build(t, "least_request", cs), rand.New(rand.NewPCG(1, 2))
		var sum [4]float64
		const clients, steps = 64, 20_000
		inProgress := 0
		for step := range steps {
			for ; inProgress < clients; inProgress++ {
				cs[b.Pick(randomOptions(random))].Active.Add(1)
			}
			for i := range cs {
				sum[i] += float64(cs[i].Active.Load()) / float64(c.weights[i])
				if step%c.speed[i] == 0 && cs[i].Active.Load() > 0 {
					cs[i].Active.Add(-1)
					inProgress--
				}
			}
		}
		low, high := slices.Min(sum[:]), slices.Max(sum[:])
		if high > 1.6*low {
			t.Errorf("weights %v, speeds %v: requests per weight differ by %.2f: %v", c.weights, c.speed, high/low, sum)
		}
	}
}

func TestEqualRandomNumbersPickTheSameBackends(t *testing.T) {
	for _, name := range names() {
		a, b := build(t, name, candidates(1, 2, 3)), build(t, name, candidates(1, 2, 3))
		random := rand.New(rand.NewPCG(1, 2))
		for range 1000 {
			if r := randomOptions(random); a.Pick(r) != b.Pick(r) {
				t.Fatalf("%s: two balancers differ", name)
			}
		}
	}
}

func TestThreadsShareABalancer(t *testing.T) {
	for _, name := range names() {
		c := candidates(1, 2, 3)
		b := build(t, name, c)
		var got [3]atomic.Int64
		var threads sync.WaitGroup
		const each = 6000
		for thread := range 4 {
			threads.Go(func() {
				random := rand.New(rand.NewPCG(1, uint64(thread)))
				for range each {
					i := b.Pick(randomOptions(random))
					c[i].Active.Add(1)
					got[i].Add(1)
					c[i].Active.Add(-1)
				}
			})
		}
		threads.Wait()
		least := int64(each / 3)
		if name == "least_request" || name == "ewma" {
			least = 1 // they avoid the candidate of a thread that the kernel has preempted
		}
		for i := range got {
			if n := got[i].Load(); n < least {
				t.Errorf("%s: candidate %d got %d of %d", name, i, n, 4*each)
			} else if name == "round_robin" && n != int64(4*each*(i+1)/6) {
				t.Errorf("%s: candidate %d got %d, want %d", name, i, n, 4*each*(i+1)/6)
			}
		}
	}
}

func TestUnknownBalancersAreRejected(t *testing.T) {
	if _, err := New("magic", nil, Options{}); err == nil || err.Error() != `no balancer "magic"` {
		t.Errorf("got %v", err)
	}
}

func BenchmarkPick(b *testing.B) {
	skewed := make([]int, 1000)
	for i := range skewed {
		skewed[i] = 1 + i*i%100
	}
	for _, name := range names() {
		for _, c := range []struct {
			name    string
			weights []int
		}{
			{"3 equal", []int{1, 1, 1}},
			{"3 weighted", []int{1, 2, 5}},
			{"1000 weighted", skewed},
		} {
			b.Run(name+"/"+c.name, func(b *testing.B) {
				balancer, random := build(b, name, candidates(c.weights...)), rand.NewPCG(1, 2)
				b.ReportAllocs()
				for b.Loop() {
					balancer.Pick(PickOptions{Random: random.Uint64(), Key: random.Uint64()})
				}
			})
		}
	}
}

func TestAPeerIsFarFasterWithAThirdOfTheLatencyAnd5msLess(t *testing.T) {
	for latencies, want := range map[[2]time.Duration]bool{{0, 9}: true, {0, 3}: false, {20, 80}: true, {20, 50}: false} {
		p := newTimedPool(1)
		p.respond(20*time.Second, latencies[:]...)
		if got := p.hasFarFasterPeer(p.backends[1].Stats); got != want {
			t.Errorf("with %d ms, got %t", latencies, got)
		}
	}
}
