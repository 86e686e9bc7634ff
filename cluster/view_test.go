package cluster

import (
	"bufio"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

var rewrite = flag.Bool("rewrite", false, "write what the transcripts should say")

// world is a set of views without a network. The test decides which messages arrive, and
// when.
type world struct {
	views map[string]*view
	now   time.Time
	out   strings.Builder
}

func newWorld() *world {
	return &world{views: map[string]*view{}, now: time.Unix(1e9, 0)}
}

func (w *world) names() []string { return slices.Sorted(maps.Keys(w.views)) }

// createEpochs lets one node create the epochs that the rules require now.
func (w *world) createEpochs(name string) {
	for {
		e, minted, _ := w.views[name].create(w.now)
		if !minted {
			return
		}
		fmt.Fprintf(&w.out, "  %s mints %s\n", name, describe(e))
	}
}

// exchange is a push/pull: both nodes exchange their descriptions and epochs.
func (w *world) exchange(a, b string) {
	for _, pair := range [][2]string{{a, b}, {b, a}} {
		w.tell(pair[0], pair[1])
	}
	w.createEpochs(a)
	w.createEpochs(b)
	w.views[a].merge(w.views[b].epochs) // epochs that a created in the meantime
	w.createEpochs(a)
	w.views[b].merge(w.views[a].epochs)
	w.createEpochs(b)
}

func (w *world) tell(from, to string) {
	v := w.views[from]
	w.views[to].updatePeer(peer{Member: v.self, state: api.PeerAlive, ready: v.ready && !v.leaving, since: w.now})
	w.views[to].synced = true
	w.views[to].merge(v.epochs)
}

// exchangeAll lets all nodes exchange until nothing changes.
func (w *world) exchangeAll(names []string) {
	for range 2 {
		for i, a := range names {
			for _, b := range names[i+1:] {
				w.exchange(a, b)
			}
		}
	}
}

func (w *world) find(at, name string, s api.PeerState) {
	p := w.views[at].peers[name]
	p.state, p.since = s, w.now
	p.Name = name
	w.views[at].updatePeer(p)
	w.createEpochs(at)
}

// do executes one line of a transcript.
func (w *world) do(t *testing.T, line string) {
	f := strings.Fields(line)
	view := func(i int) *view { return w.views[f[i]] }
	switch f[0] {
	case "start": // start NAME...: nodes without any state
		for _, name := range f[1:] {
			w.views[name] = newView(self(name))
		}
	case "restart": // restart NAME...: the daemon restarts and reads its file; the boot id stays
		old := view(1)
		w.views[f[1]] = newView(old.self)
		view(1).merge(old.epochs)
	case "reboot":
		w.views[f[1]] = newView(self(f[1]))
		view(1).self.Boot[7]++
	case "alone": // no peer responds
		view(1).synced = true
		w.createEpochs(f[1])
	case "ready", "unready":
		for _, name := range f[1:] {
			w.views[name].ready = f[0] == "ready"
			w.createEpochs(name)
		}
	case "weight":
		view(1).self.Weight, _ = strconv.Atoi(f[2])
		w.createEpochs(f[1])
	case "leave":
		view(1).leaving = true
		w.createEpochs(f[1])
	case "meet": // meet NAME...: exchange until nothing changes
		w.exchangeAll(f[1:])
	case "learn": // learn A B: A receives B's epochs, but no sign that B is alive
		view(1).merge(view(2).epochs)
		w.createEpochs(f[1])
	case "dead": // dead AT NAME: AT considers NAME dead
		w.find(f[1], f[2], api.PeerDead)
	case "wait":
		d, err := time.ParseDuration(f[1])
		if err != nil {
			t.Fatal(err)
		}
		w.now = w.now.Add(d)
		for _, name := range w.names() {
			w.createEpochs(name)
		}
	case "list":
		for _, name := range f[1:] {
			fmt.Fprintf(&w.out, "  %s: %s\n", name, lines(w.views[name].epochs))
		}
	default:
		t.Fatalf("unknown command %q", line)
	}
}

// TestTranscripts plays testdata/*.txt: a line is a command, and an indented line is its
// expected output. -rewrite writes the actual output.
func TestTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no transcripts", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			want, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			w := newWorld()
			lines := bufio.NewScanner(strings.NewReader(string(want)))
			for lines.Scan() {
				line := lines.Text()
				if strings.HasPrefix(line, "  ") {
					continue
				}
				w.out.WriteString(line + "\n")
				if line != "" && line[0] != '#' {
					w.do(t, line)
				}
			}
			if *rewrite {
				if err := os.WriteFile(file, []byte(w.out.String()), 0o644); err != nil {
					t.Fatal(err)
				}
				return
			}
			if got := w.out.String(); got != string(want) {
				t.Errorf("got\n%s\nwant\n%s", got, want)
			}
		})
	}
}

// TestAnyHistoryEndsInAgreement: after any sequence of joins, departures, deaths, drains
// and partitions, nodes that can all reach each other end with equal lists. The current
// epoch has exactly the live, ready members, and no node creates another one.
func TestAnyHistoryEndsInAgreement(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld()
		names := []string{"a", "b", "c", "d", "e", "f", "g", "h"}[:rapid.IntRange(1, 8).Draw(t, "nodes")]
		for _, name := range names {
			w.views[name] = newView(self(name))
		}
		if rapid.Bool().Draw(t, "begins in agreement") {
			w.converge(names)
		}
		name := rapid.SampledFrom(names)
		for range rapid.IntRange(0, 60).Draw(t, "steps") {
			w.step(t, name)
		}
		w.converge(names)
		w.checkAgreement(t, names)
	})
}

// converge makes all nodes ready, and connects them for some minutes.
func (w *world) converge(names []string) {
	for _, n := range names {
		w.views[n].synced, w.views[n].ready = true, true
	}
	for range 4 { // more than enough for every budget, rank and patience
		w.now = w.now.Add(time.Minute)
		for _, n := range names {
			w.createEpochs(n)
		}
		w.exchangeAll(names)
	}
}

func TestALargerClusterRemovesADeadMemberByOneEpochAndWaitsOnlyWithoutHeartbeats(t *testing.T) {
	for watched, wait := range map[bool]time.Duration{true: 0, false: refuteWithin} {
		w, names := newWorld(), strings.Fields("a b c d e f g h")
		for _, name := range names {
			w.views[name] = newView(self(name))
		}
		w.converge(names)
		for _, name := range names[:2] {
			w.views[name].updatePeer(peer{Member: self("h"), state: api.PeerDead, evidence: evidence{watched: watched}})
			w.createEpochs(name)
		}
		if _, listed := find(w.views["a"].current().Members, "h"); listed == watched {
			t.Errorf("with heartbeats: %t; the dead member is still listed: %t", watched, listed)
		}
		w.now = w.now.Add(wait + removalStep)
		w.createEpochs("a")
		w.createEpochs("b")
		if a, b := w.views["a"].current(), w.views["b"].current(); !equalEpochs(a, b) || len(a.Members) != len(names)-1 {
			t.Errorf("a has %s, and b has %s", describe(a), describe(b))
		}
	}
}

func (w *world) step(t *rapid.T, name *rapid.Generator[string]) {
	a, b := name.Draw(t, "a"), name.Draw(t, "b")
	v := w.views[a]
	switch rapid.IntRange(0, 9).Draw(t, "do") {
	case 0:
		v.ready = true
		w.createEpochs(a)
	case 1:
		v.synced = true
		w.createEpochs(a)
	case 2:
		v.self.Weight = rapid.IntRange(0, 4).Draw(t, "weight")
		w.createEpochs(a)
	case 3:
		v.self.Boot[7]++ // a new host without state
		w.views[a] = newView(v.self)
	case 4:
		w.views[a] = newView(v.self) // a new daemon with its file
		w.views[a].merge(v.epochs)
	case 5:
		if a != b {
			w.find(a, b, rapid.SampledFrom([]api.PeerState{api.PeerDead, api.PeerUnresponsive}).Draw(t, "state"))
		}
	case 6:
		w.now = w.now.Add(time.Duration(rapid.IntRange(0, 12000).Draw(t, "ms")) * time.Millisecond)
		w.createEpochs(a)
	default:
		if a != b {
			w.exchange(a, b)
		}
	}
	for _, v := range w.views {
		checkList(t, v.epochs)
	}
}

func checkList(t *rapid.T, epochs []steering.Epoch) {
	if len(epochs) > maxEpochs {
		t.Fatalf("%d epochs retained", len(epochs))
	}
	for i, e := range epochs {
		if err := valid(e); err != nil {
			t.Fatalf("epoch %s: %v", describe(e), err)
		}
		if i > 0 && epochs[i-1].Compare(e) <= 0 {
			t.Fatalf("not newest first: %s", lines(epochs))
		}
	}
}

func (w *world) checkAgreement(t *rapid.T, names []string) {
	first := w.views[names[0]].epochs
	for _, n := range names {
		if got := w.views[n].epochs; steering.View(got) != steering.View(first) || !slices.EqualFunc(got, first, equalEpochs) {
			t.Fatalf("%s has %s\n%s has %s", n, lines(got), names[0], lines(first))
		}
		if e, minted, again := w.views[n].create(w.now); minted || !again.IsZero() {
			t.Fatalf("%s is not at rest: %s at %v", n, describe(e), again)
		}
		if i, listed := find(first[0].Members, n); !listed || first[0].Members[i] != w.views[n].self {
			t.Fatalf("%s is not as it wants to be in %s", n, describe(first[0]))
		}
	}
	if len(first[0].Members) != len(names) {
		t.Fatalf("strangers in %s", describe(first[0]))
	}
}

// TestTwoNodesThatMeetShareOneSeed: a cluster keeps its seed when a new node joins.
func TestTwoNodesThatMeetShareOneSeed(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string) *view {
			v := newView(self(name))
			v.seed[0], v.seedAgreed = rapid.Byte().Draw(t, "seed"), rapid.Bool().Draw(t, "seed_agreed")
			if v.seedAgreed {
				v.merge([]steering.Epoch{{
					Counter: rapid.Uint64Range(1, 3).Draw(t, "counter"), Origin: name, Members: []steering.Member{self(name)},
				}})
			}
			return v
		}
		a, b := draw("a"), draw("b")
		was := *a
		a.adopt(b.seed, b.seedAgreed, b.epochs)
		b.adopt(was.seed, was.seedAgreed, was.epochs)
		if a.seed != b.seed {
			t.Fatalf("%x and %x", a.seed, b.seed)
		}
		if was.seedAgreed && !b.seedAgreed && a.seed != was.seed {
			t.Fatal("the cluster took a newcomer's seed")
		}
	})
}

// TestMergeDoesNotDependOnOrder: the same epochs give the same list in any order and
// grouping, repeated and conflicting ones included.
func TestMergeDoesNotDependOnOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		epochs := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) steering.Epoch {
			m := self("m")
			m.Weight = rapid.IntRange(0, 2).Draw(t, "weight")
			return steering.Epoch{
				Counter: rapid.Uint64Range(1, 40).Draw(t, "counter"),
				Origin:  rapid.SampledFrom([]string{"a", "b"}).Draw(t, "origin"), Members: []steering.Member{m},
			}
		}), 0, 90).Draw(t, "epochs")
		one, other := newView(self("a")), newView(self("b"))
		one.merge(epochs)
		for _, e := range rapid.Permutation(epochs).Draw(t, "order") {
			other.merge([]steering.Epoch{e})
		}
		if !slices.EqualFunc(one.epochs, other.epochs, equalEpochs) {
			t.Fatalf("%s\n%s", lines(one.epochs), lines(other.epochs))
		}
		checkList(t, one.epochs)
	})
}

func TestAFlappingMemberDisplacesNoOtherEpoch(t *testing.T) {
	members := []steering.Member{{Name: "a"}, {Name: "b"}, {Name: "c"}}
	all := []steering.Epoch{{Counter: 1, Members: members[:1]}}
	for i := range 2 * maxEpochs {
		all = append(all, steering.Epoch{Counter: uint64(2 + i), Members: members[:2+i%2]})
	}
	v, reversed := newView(members[0]), newView(members[1])
	v.merge(all)
	if oldest := v.epochs[len(v.epochs)-1]; len(v.epochs) != maxEpochs || oldest.Counter != 1 {
		t.Errorf("the oldest of %d epochs is %d, want 1", len(v.epochs), oldest.Counter)
	}
	if learnt := v.merge(all); learnt != nil {
		t.Errorf("%d removed epochs count as new, so gossip would repeat them", len(learnt))
	}
	slices.Reverse(all)
	reversed.merge(all)
	if steering.View(reversed.epochs) != steering.View(v.epochs) {
		t.Error("the retained epochs depend on the order of their arrival")
	}
}
