package l4

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func equalMembers(n, weight int) (members []steering.Member) {
	for i := range n {
		members = append(members, steering.Member{Name: fmt.Sprintf("edge-%d", i), Weight: weight})
	}
	return members
}

// shares returns the number of rows of each member.
func shares(members []steering.Member) []int {
	counts := make([]int, len(members))
	for _, o := range Owners(members) {
		if o >= 0 {
			counts[o]++
		}
	}
	return counts
}

func TestRowsAreSharedByWeight(t *testing.T) {
	mixed := equalMembers(5, 1)
	for i := range mixed {
		mixed[i].Weight = []int{1, 2, 4, 8, 16}[i]
	}
	for name, c := range map[string]struct {
		members   []steering.Member
		deviation float64 // 4 standard deviations of the smallest share
	}{
		"3 equal": {equalMembers(3, 4), 0.02}, "30 equal": {equalMembers(30, 8), 0.09}, "100 equal": {equalMembers(100, 1), 0.16},
		"1:2:4:8:16": {mixed, 0.09},
	} {
		total := 0
		for _, m := range c.members {
			total += m.Weight
		}
		for i, n := range shares(c.members) {
			want := float64(steering.Rows) * float64(c.members[i].Weight) / float64(total)
			if off := math.Abs(float64(n)/want - 1); off > c.deviation {
				t.Errorf("%s: member %d has %d rows, want %.0f within %.0f %%", name, i, n, want, c.deviation*100)
			}
		}
	}
}

// moved counts the rows with another owner, by name, and those of them that the given names
// neither lost nor got.
func moved(before, after []steering.Member, names ...string) (all, needless int) {
	b, a := Owners(before), Owners(after)
	for row := range b {
		from, to := before[b[row]].Name, after[a[row]].Name
		if from == to {
			continue
		}
		all++
		touched := false
		for _, n := range names {
			touched = touched || from == n || to == n
		}
		if !touched {
			needless++
		}
	}
	return all, needless
}

func TestAMemberMovesOnlyItsOwnRows(t *testing.T) {
	testenv.SkipIfShort(t)
	ten := equalMembers(10, 4)
	without := append(append([]steering.Member{}, ten[:3]...), ten[4:]...)
	heavier := append([]steering.Member{}, ten...)
	heavier[5].Weight = 8
	lighter := append([]steering.Member{}, ten...)
	lighter[5].Weight = 2
	drained := append([]steering.Member{}, ten...)
	drained[5].Weight = 0
	for name, c := range map[string]struct {
		before, after []steering.Member
		who           string
	}{
		"one leaves":        {ten, without, "edge-3"},
		"one returns":       {without, ten, "edge-3"},
		"one drains":        {ten, drained, "edge-5"},
		"one gets heavier":  {ten, heavier, "edge-5"},
		"one gets lighter":  {ten, lighter, "edge-5"},
		"one of many comes": {equalMembers(99, 3), equalMembers(100, 3), "edge-99"},
	} {
		all, needless := moved(c.before, c.after, c.who)
		if needless != 0 || all == 0 {
			t.Errorf("%s: %d rows move, %d of them between others", name, all, needless)
		}
	}
	// A member that returns gets exactly its rows back.
	if all, _ := moved(ten, append(append([]steering.Member{}, without...), ten[3])); all != 0 {
		t.Errorf("after leaving and returning %d rows are elsewhere", all)
	}
}

// Every node must compute the same rows, on other machines and in later versions.
func TestRowsNeverChange(t *testing.T) {
	members := equalMembers(7, 3)
	for i := range members {
		members[i].Weight += i
	}
	h := fnv.New64a()
	for _, o := range Owners(members) {
		h.Write(binary.BigEndian.AppendUint16(nil, uint16(o)))
	}
	if got, want := h.Sum64(), uint64(0x4a1d69fea72dcff2); got != want {
		t.Errorf("the rows of seven members hash to %#x, want %#x: nodes of two versions would disagree", got, want)
	}
}

func TestTheLogarithmFallsAsTheHashRises(t *testing.T) {
	log := logs()
	for i, hash := range []uint64{1, 2, 3, 1 << 20, 1<<20 + 1, 1 << 52, 1<<53 - 1, 1 << 63, 1<<63 +
		1<<52, math.MaxUint64 - 1<<40, math.MaxUint64} {
		got := float64(log.minus(hash)) / (1 << 32)
		want := -math.Log2(float64(hash) / (1 << 64))
		if math.Abs(got-want) > 1e-7 {
			t.Errorf("%d: -log2(%#x/2^64) = %v, want %v", i, hash, got, want)
		}
	}
	last := log.minus(1)
	for hash := uint64(1); hash < math.MaxUint64/3*2; hash += hash/1000 + 1 {
		if now := log.minus(hash); now > last {
			t.Fatalf("the logarithm rises at %#x", hash)
		} else {
			last = now
		}
	}
}

func TestChains(t *testing.T) {
	m := func(name string, boot byte, weight int) steering.Member {
		return steering.Member{Name: name, Boot: steering.BootID{boot}, Weight: weight}
	}
	a, b, c, d := m("a", 1, 1), m("b", 1, 1), m("c", 1, 1), m("d", 1, 1)
	for _, k := range []struct {
		sentence string
		epochs   [][]steering.Member // newest first
		want     string              // names of the owners, newest first; -: none
	}{
		{"one epoch, one owner", [][]steering.Member{{a}}, "a"},
		{"each owner once, newest first", [][]steering.Member{{a}, {b}, {c}}, "a b c"},
		{"an owner that comes back is not listed twice", [][]steering.Member{{a}, {b}, {a}, {b}}, "a b"},
		{"three at most", [][]steering.Member{{a, m("b", 1, 0), m("c", 1, 0), m("d", 1, 0)}, {b}, {c}, {d}}, "a b c"},
		{"a removed node displaces the oldest member", [][]steering.Member{{a, m("b", 1, 0), m("c", 1, 0)}, {b}, {c}, {d}}, "a b d"},
		{"but never the newest previous owner", [][]steering.Member{{a, m("b", 1, 0)}, {b}, {c}, {d}}, "a b d"},
		{"no current owner", [][]steering.Member{{m("a", 1, 0)}, {b}}, "- b"},
		{"no owner at all", [][]steering.Member{{m("a", 1, 0)}}, "-"},
		{"a rebooted host comes last", [][]steering.Member{{a, m("b", 2, 0)}, {b}, {c}}, "a c b"},
		{"a drained node keeps its flows", [][]steering.Member{{a, m("b", 1, 0)}, {b}}, "a b"},
	} {
		members, rows := chains(epochs(k.epochs...), nil, func(e steering.Epoch) []int16 { return Owners(e.Members) })
		got := ""
		for i, o := range rows[4711] {
			switch {
			case o >= 0:
				got += " " + members[o].Name
			case i == 0:
				got += " -"
			}
		}
		if got != " "+k.want {
			t.Errorf("%s: chain%s, want %s", k.sentence, got, k.want)
		}
	}
}

// The second round begins while the epochs of the first one are still in use.
func TestARowKeepsItsOwnerWhileSupervisorsFail(t *testing.T) {
	testenv.SkipIfShort(t)
	all := equalMembers(6, 1)
	for i := range all {
		all[i].Weight += i % 3
	}
	holders := Owners(all)
	history := []steering.Epoch{{Counter: 1, Members: all}}
	cache, absent := map[uint64][]int16{1: holders}, map[string]bool{}
	for step, i := range []int{1, 2, 3, 4, 5, 3, 5, 4, 1, 2, 5, 4, 3, 2, 1, 2, 3, 4, 5, 1} {
		absent[all[i].Name] = !absent[all[i].Name]
		e := steering.Epoch{Counter: history[0].Counter + 1}
		e.Members = slices.DeleteFunc(slices.Clone(all), func(m steering.Member) bool { return absent[m.Name] })
		history, cache[e.Counter] = slices.Insert(history, 0, e), Owners(e.Members)
		members, rows := chains(history, nil, func(e steering.Epoch) []int16 { return cache[e.Counter] })
		for row, c := range rows {
			holder := all[holders[row]].Name
			if !slices.ContainsFunc(c[:], func(o int16) bool { return o >= 0 && members[o].Name == holder }) {
				t.Fatalf("step %d, absent %v: row %d lacks %s", step, absent, row, holder)
			}
		}
	}
}

func TestRowsOfAHash(t *testing.T) {
	for _, high := range []uint64{0, 1, 65535, 65536, 65537, 65538, 1<<32 - 1} {
		low, top := uint32(high&0xffff), uint32(high>>16) // as hash.h does it
		c := low - top
		if low < top {
			c = low + steering.Rows - top
		}
		if got := rowOf(high << 32); got != int(c) || got != int(high%steering.Rows) {
			t.Errorf("row of %#x is %d in Go, %d in C", high, got, c)
		}
	}
}

func BenchmarkOwners(b *testing.B) {
	for _, n := range []int{3, 30, 300} {
		equal, mixed := equalMembers(n, 4), equalMembers(n, 4)
		for i := range mixed {
			mixed[i].Weight = 4 + i%3
		}
		b.Run(fmt.Sprintf("nodes=%d/equal", n), func(b *testing.B) {
			for b.Loop() {
				Owners(equal)
			}
		})
		b.Run(fmt.Sprintf("nodes=%d/mixed", n), func(b *testing.B) {
			for b.Loop() {
				Owners(mixed)
			}
		})
	}
}

// How evenly rows are shared, and how many a change of one member moves, for the cluster
// sizes in docs/internals/steering.md.
func TestRowsOfThreeThirtyAndThreeHundredNodes(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, c := range []struct {
		nodes int
		most  float64 // largest deviation from an equal share: 4.5 standard deviations
	}{{3, 0.025}, {30, 0.1}, {300, 0.31}} {
		members := equalMembers(c.nodes, 4)
		even := float64(steering.Rows) / float64(c.nodes)
		least, most := steering.Rows, 0
		counts := shares(members)
		for _, n := range counts {
			least, most = min(least, n), max(most, n)
		}
		gone, needlessGone := moved(members, members[1:], "edge-0")
		came, needlessCame := moved(members, append(equalMembers(c.nodes, 4), steering.Member{Name: "new", Weight: 4}), "new")
		built := time.Hour
		for range testenv.Amount(5, 1) {
			began := time.Now()
			Owners(members)
			built = min(built, time.Since(began))
		}
		t.Logf("%d nodes: %+.1f to %+.1f %% of an even share; one leaves: %.2f %% of the rows move, its own are %.2f %%; one comes: %.2f %%; built in %v at best",
			c.nodes, 100*(float64(least)/even-1), 100*(float64(most)/even-1), 100*float64(gone)/steering.Rows,
			100*float64(counts[0])/steering.Rows, 100*float64(came)/steering.Rows, built.Round(10*time.Microsecond))
		if float64(most) > (1+c.most)*even || float64(least) < (1-c.most)*even {
			t.Errorf("%d nodes have %d to %d rows, %.0f are even", c.nodes, least, most, even)
		}
		if gone != counts[0] || needlessGone+needlessCame != 0 {
			t.Errorf("%d nodes: one with %d rows left, and %d moved; %d and %d needlessly",
				c.nodes, counts[0], gone, needlessGone, needlessCame)
		}
	}
}

func TestAMemberOnTrialGetsAFewOfTheRowsThatItHadBefore(t *testing.T) {
	full, count := Owners([]steering.Member{{Name: "a", Weight: 1}, {Name: "b", Weight: 1}}), 0
	for row, owner := range Owners([]steering.Member{{Name: "a", Weight: 1}, {Name: "b", Trial: 1}}) {
		if owner == 1 && full[row] != 1 {
			t.Fatalf("row %d would move twice", row)
		}
		count += int(owner)
	}
	if count < 200 || count > 310 {
		t.Errorf("b has %d rows, want about 255", count)
	}
}
