package balance

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

var hashing = []string{"maglev", "ring_hash"}

// owners returns the candidate of each key.
func owners(b Balancer, c []Candidate, keys int) []string {
	out := make([]string, keys)
	for k := range out {
		out[k] = c[b.Pick(PickOptions{Key: next(uint64(k))})].Name
	}
	return out
}

// moved returns the share of the keys whose candidate differs.
func moved(a, b []string) float64 {
	n := 0
	for i := range a {
		if a[i] != b[i] {
			n++
		}
	}
	return float64(n) / float64(len(a))
}

// When one of 1 000 candidates is removed, at most 1.1 % of the keys move.
func TestFewKeysMoveWhenABackendIsRemoved(t *testing.T) {
	all := candidates(slices.Repeat([]int{1}, 1000)...)
	for _, name := range hashing {
		before, worst := owners(build(t, name, all), all, 200_000), 0.0
		for _, removed := range []int{0, 1, 499, 777, 999} {
			rest := slices.Delete(slices.Clone(all), removed, removed+1)
			after := owners(build(t, name, rest), rest, len(before))
			share := moved(before, after)
			worst = max(worst, share)
			if share > 1.0/1000+0.01 {
				t.Errorf("%s: without %d %.2f %% of the keys moved; at most 1.1 %% may", name, removed, 100*share)
			}
			for k := range before {
				if name == "ring_hash" && before[k] != after[k] && before[k] != all[removed].Name {
					t.Fatalf("ring_hash: key %d left %s, which is still there", k, before[k])
				}
			}
		}
		t.Logf("%s: %.2f %% moved at worst", name, 100*worst)
	}
}

func TestFewKeysMoveWhateverTheWeights(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		weights := rapid.SliceOfN(rapid.IntRange(1, 10), 2, 60).Draw(t, "weights")
		removed := rapid.IntRange(0, len(weights)-1).Draw(t, "removed")
		all := candidates(weights...)
		rest := slices.Delete(slices.Clone(all), removed, removed+1)
		sum := 0
		for _, w := range weights {
			sum += w
		}
		for _, name := range hashing {
			a, _ := New(name, all, Options{})
			b, _ := New(name, rest, Options{})
			before := owners(a, all, 5_000)
			share, own := moved(before, owners(b, rest, len(before))), 0.0
			for _, o := range before {
				if o == all[removed].Name {
					own += 1 / float64(len(before))
				}
			}
			// The number of points on a ring depends on the mean weight. If that changes
			// by some share, the same share of the keys may move as well.
			mean := math.Abs(float64(sum)/float64(len(weights))-float64(sum-weights[removed])/float64(len(rest))) / (float64(sum) / float64(len(weights)))
			if share > own+0.03+mean {
				t.Fatalf("%s, weights %v, without %d: %.1f %% moved, it had %.1f %%", name, weights, removed, 100*share, 100*own)
			}
		}
	})
}

func TestAKeyDoesNotDependOnTheOrderOfBackends(t *testing.T) {
	shuffled := candidates(1, 2, 3, 4, 5)
	c := slices.Clone(shuffled)
	slices.Reverse(shuffled)
	for _, name := range hashing {
		a, b := build(t, name, c), build(t, name, shuffled)
		for k := range uint64(1000) {
			first := c[a.Pick(PickOptions{Key: next(k)})].Name
			for r := range uint64(3) {
				if got := shuffled[b.Pick(PickOptions{Key: next(k), Random: r})].Name; got != first {
					t.Fatalf("%s: key %d went to %s and to %s", name, k, first, got)
				}
			}
		}
	}
}

func TestNoBackendExceedsItsLoadBound(t *testing.T) {
	for _, name := range hashing {
		rapid.Check(t, func(t *rapid.T) {
			weights := rapid.SliceOfN(rapid.IntRange(1, 5), 1, 20).Draw(t, "weights")
			requests := rapid.IntRange(1, 2000).Draw(t, "requests")
			popular := rapid.Float64Range(0, 1).Draw(t, "popular")
			random := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 1))
			c := candidates(weights...)
			b, _ := New(name, c, Options{MaxLoad: 1.25})
			sum := 0
			for _, w := range weights {
				sum += w
			}
			for range requests {
				key := random.Uint64()
				if random.Float64() < popular {
					key = 1
				}
				c[b.Pick(PickOptions{Key: key})].Active.Add(1)
			}
			for i := range c {
				share := float64(requests) * float64(weights[i]) / float64(sum)
				most := max(boundMinimum, int64(math.Ceil(share*1.25)))
				if got := c[i].Active.Load(); got > most {
					t.Fatalf("%s, weights %v, %d requests: candidate %d has %d, want at most %d", name, weights, requests, i, got, most)
				}
			}
		})
	}
}

func TestFewRequestsDoNotReachTheLoadBound(t *testing.T) {
	for _, name := range hashing {
		c := candidates(1, 1, 1)
		b, _ := New(name, c, Options{MaxLoad: 1.25})
		first := b.Pick(PickOptions{Key: 42})
		for range boundMinimum {
			if i := b.Pick(PickOptions{Key: 42}); i != first {
				t.Fatalf("%s: with %d in progress the key went to %d, not %d", name, c[first].Active.Load(), i, first)
			}
			c[first].Active.Add(1)
		}
		if i := b.Pick(PickOptions{Key: 42}); i == first {
			t.Errorf("%s: %d requests with one key are at one of three candidates", name, c[first].Active.Load()+1)
		}
	}
}

func TestHashNeverChanges(t *testing.T) {
	for text, want := range map[string]uint64{"": 0xc3817c016ba4ff30, "a": 0x5f29c2aadd9b8527, "10.0.0.1:80": 0xdf1d561fbd00135a} {
		if got := Hash(text); got != want {
			t.Errorf("Hash(%q) is %#x, want %#x", text, got, want)
		}
		if Hash([]byte(text)) != Hash(text) {
			t.Errorf("%q as bytes hashes differently", text)
		}
	}
}

func BenchmarkBuild(b *testing.B) {
	for _, n := range []int{3, 100, 1000, 10000} {
		for _, name := range names() {
			c := candidates(slices.Repeat([]int{1}, n)...)
			b.Run(fmt.Sprintf("%s/%d", name, n), func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					New(name, c, Options{})
				}
			})
		}
	}
}

func TestAKeyKeepsItsBackendUnderAnyLoad(t *testing.T) {
	for _, name := range hashing {
		c := candidates(1, 1, 1)
		b := build(t, name, c)
		first := b.Pick(PickOptions{Key: 42})
		c[first].Active.Store(10_000)
		if i := b.Pick(PickOptions{Key: 42}); i != first {
			t.Errorf("%s: the key moved from %d to %d", name, first, i)
		}
	}
}
