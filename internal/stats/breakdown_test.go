package stats

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func requests(name string, n uint64) Series {
	s := Series{Name: name}
	s.Classes[2], s.Buckets = n, []uint64{3: n}
	return s
}

func countsOf(b Breakdown) map[string]uint64 {
	counts := map[string]uint64{}
	for _, s := range b.Series {
		counts[s.Name] = s.Requests()
	}
	return counts
}

func TestTheBusiestNamesGetTheSeriesAndIdleOnesMakeRoom(t *testing.T) {
	now := time.Unix(1e9, 0)
	var b Breakdown
	for _, step := range []struct {
		after time.Duration
		more  []Series
		want  string
	}{
		{0, []Series{requests("a", 1), requests("b", 5), requests("c", 3)}, "map[(other):1 b:5 c:3]"},
		{time.Minute, []Series{requests("a", 9)}, "map[(other):10 b:5 c:3]"},
		{time.Hour, []Series{requests("b", 1)}, "map[(other):10 b:6 c:3]"},
		{time.Hour, []Series{requests("a", 2), requests("b", 1)}, "map[(other):10 a:2 b:7]"},
	} {
		now = now.Add(step.after)
		b = b.Plus(step.more, 2, now)
		if fmt.Sprint(countsOf(b)) != step.want {
			t.Fatalf("got %v, want %s", countsOf(b), step.want)
		}
	}
}

// Workers count, restart and lose reports, and the node adds up the reports that it gets.
func TestANodeCountsEachReportedRequestOnceInBoundedSeries(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const nodeLimit, workerLimit = 3, 5
		names := rapid.IntRange(1, 8).Draw(t, "names")
		now := time.Unix(1e9, 0)
		var node Breakdown
		var workers, reported [2]Breakdown
		served := map[string]uint64{}
		report := func(w int) {
			before := node
			was := countsOf(before)
			node, reported[w] = node.Plus(workers[w].Since(reported[w]), nodeLimit, now), workers[w]
			for name, n := range countsOf(node) {
				if n < was[name] || name != Other && n > served[name] {
					t.Fatalf("%s has %d requests after %d, of %d", name, n, was[name], served[name])
				}
			}
			if fmt.Sprint(countsOf(before)) != fmt.Sprint(was) {
				t.Fatal("Plus changed its receiver")
			}
			named := slices.DeleteFunc(slices.Clone(node.Series), func(s Series) bool { return s.Name == Other })
			if len(named) > nodeLimit {
				t.Fatalf("too many series: %v", countsOf(node))
			}
		}
		worker := rapid.IntRange(0, 1)
		var total uint64
		t.Repeat(map[string]func(*rapid.T){
			"serve": func(t *rapid.T) {
				var more []Series
				for _, i := range rapid.SliceOfN(rapid.IntRange(1, names), 1, 6).Draw(t, "routes") {
					more = append(more, requests(fmt.Sprint(i), 1))
					served[fmt.Sprint(i)]++
					total++
				}
				w := worker.Draw(t, "worker")
				workers[w] = workers[w].Plus(more, workerLimit, now)
			},
			"report":  func(t *rapid.T) { report(worker.Draw(t, "worker")) },
			"restart": func(t *rapid.T) { report(0); workers[0], reported[0] = Breakdown{}, Breakdown{} },
			"idle":    func(t *rapid.T) { report(0); report(1); now = now.Add(seriesIdle) },
		})
		report(0)
		report(1)
		if node.Total != total {
			t.Fatalf("the node has counted %d of %d requests", node.Total, total)
		}
		if got := countsOf(node); names <= nodeLimit && fmt.Sprint(got) != fmt.Sprint(served) {
			t.Fatalf("got %v, want %v", got, served)
		}
	})
}
