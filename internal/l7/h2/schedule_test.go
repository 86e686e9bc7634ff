package h2

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/http2"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestFramesFollowTheModelOfPriorities(t *testing.T) {
	t.Parallel()
	first := testenv.Seed()
	for seed := first; seed < first+50; seed++ {
		if problem := runSchedule(t, seed, func(*State) {}); problem != "" {
			t.Fatalf("seed %d: %s", seed, problem)
		}
	}
}

func TestTheModelOfPrioritiesFindsPlantedFaults(t *testing.T) {
	t.Parallel()
	each := func(change func(*PriorityState)) func(*State) {
		return func(s *State) {
			for _, st := range s.Streams {
				if st.Priority != nil {
					change(st.Priority)
				}
			}
		}
	}
	for name, plant := range map[string]func(*State){
		"urgency":      each(func(p *PriorityState) { p.Urgency = defaultUrgency }),
		"sequence":     each(func(p *PriorityState) { p.Incremental = true }),
		"override":     each(func(p *PriorityState) { p.FixedUrgency = false }),
		"early update": func(s *State) { s.EarlyPriorities = nil },
		"starvation":   func(s *State) { s.Overtaken = 0 },
		"round robin":  func(s *State) { slices.Reverse(s.Streams) },
	} {
		found := false
		for seed := uint64(0); seed < 300 && !found; seed++ {
			found = runSchedule(t, seed, plant) != ""
		}
		if !found {
			t.Errorf("the fault %q was not found", name)
		}
	}
}

type modelStream struct {
	id                      uint32
	urgency, queued, window int
	incremental, fixed      bool
}

// scheduleModel predicts each DATA frame.
type scheduleModel struct {
	waiting   []*modelStream // the first has waited longest
	overtaken int
}

func (m *scheduleModel) enter(s *modelStream) {
	if s.queued > 0 && s.window > 0 && !slices.Contains(m.waiting, s) {
		m.waiting = append(m.waiting, s)
	}
}

func (m *scheduleModel) leave(s *modelStream) {
	if slices.Index(m.waiting, s) == 0 {
		m.overtaken = 0
	}
	m.waiting = slices.DeleteFunc(m.waiting, func(o *modelStream) bool { return o == s })
}

func (m *scheduleModel) nextFrame() string {
	short := slices.IndexFunc(m.waiting, func(s *modelStream) bool { return s.queued <= 1<<10 })
	if short >= 0 && m.overtaken >= 128<<10 && m.overtaken < 256<<10 {
		return m.send(m.waiting[short])
	}
	for _, s := range m.waiting {
		outranked := slices.ContainsFunc(m.waiting, func(o *modelStream) bool {
			return o.urgency < s.urgency || o.urgency == s.urgency && !o.incremental && !s.incremental && o.id < s.id
		})
		if !outranked || m.overtaken >= 256<<10 {
			return m.send(s)
		}
	}
	return ""
}

func (m *scheduleModel) send(s *modelStream) string {
	n, before, keepsTurn := min(s.queued, s.window, 16<<10), m.overtaken, s.queued <= 1<<10 && m.overtaken < 256<<10
	s.queued, s.window, m.overtaken = s.queued-n, s.window-n, before+n
	m.leave(s)
	if keepsTurn && len(m.waiting) > 0 {
		m.overtaken = before + n
	}
	m.enter(s)
	return fmt.Sprintf("DATA %d %d", s.id, n)
}

// runSchedule applies random events to a server and the model, and returns their first difference. plant changes the
// server while it moves.
func runSchedule(t *testing.T, seed uint64, plant func(*State)) string {
	random := rand.New(rand.NewPCG(seed, 0))
	c, h, w, r := server(t, Config{})
	_ = w.WriteWindowUpdate(0, 1<<30)
	var m scheduleModel
	var open []*modelStream
	next, signalled := &modelStream{id: 1}, false
	signal := func(s *modelStream) string {
		urgency, incremental := []int{0, 3, 3, 7}[random.IntN(4)], random.IntN(2)
		s.incremental = incremental == 1
		if !s.fixed {
			s.urgency = urgency
		}
		return fmt.Sprintf("u=%d, i=?%d", urgency, incremental)
	}
	for step := range 200 {
		c.Allow(0)
		action, s := 0, next
		if len(open) > 0 {
			action, s = random.IntN(20), open[random.IntN(len(open))]
		}
		switch action {
		case 0, 1:
			fields := get()
			switch {
			case signalled:
				fields = get("priority", "u=1")
			case random.IntN(4) > 0:
				fields = get("priority", signal(next))
			default:
				next.urgency, next.incremental = 3, true
			}
			w.head(next.id, true, fields...)
			next.window = defaultWindow
			open, next, signalled = append(open, next), &modelStream{id: next.id + 2}, false
		case 2:
			w.priorityUpdate(next.id, signal(next))
			signalled = true
		case 3:
			w.priorityUpdate(s.id, signal(s))
		case 4:
			s.urgency, s.fixed = random.IntN(8), true
			c.SetPriority(c.Stream(s.id), c.Stream(s.id).Priority().Overridden(fmt.Sprint("u=", s.urgency)))
		case 5:
			_ = w.WriteRSTStream(s.id, http2.ErrCodeCancel)
			m.leave(s)
			open = slices.DeleteFunc(open, func(o *modelStream) bool { return o == s })
		case 6:
			state := c.Export(0)
			if err := state.Check(); err != nil {
				t.Fatal(err)
			}
			plant(state)
			c = Import(state, h, 0)
		case 7, 8, 9:
			_ = w.WriteWindowUpdate(s.id, 200_000)
			s.window += 200_000
			m.enter(s)
		case 10, 11, 12, 13, 14:
			n := []int{1, 5000, 90_000, 90_000}[random.IntN(4)]
			c.Write(c.Stream(s.id), bodyPattern[:n], false)
			s.queued += n
			m.enter(s)
		default:
			for range random.IntN(6) {
				c.Allow(1)
				if got, want := r.text(t, output(c)), m.nextFrame(); got != want {
					return fmt.Sprintf("step %d: got %q, want %q", step, got, want)
				}
			}
		}
		if err := c.Receive(w.bytes(), 0); err != nil {
			t.Fatal(err)
		}
	}
	return ""
}

// twoRequests returns a server with the streams 1 and 3.
func twoRequests(t *testing.T, first, second string) (*Conn, *reader) {
	c, _, w, r := server(t, Config{})
	w.head(1, true, get("priority", first)...)
	w.head(3, true, get("priority", second)...)
	if err := c.Receive(w.bytes(), 0); err != nil {
		t.Fatal(err)
	}
	return c, r
}

func TestShortResponsesDoNotWaitForATurnEach(t *testing.T) {
	t.Parallel()
	c, _, w, r := server(t, Config{})
	_ = w.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30})
	_ = w.WriteWindowUpdate(0, 1<<30)
	const urgent = 61
	for id := uint32(1); id < urgent; id += 2 {
		w.head(id, true, get("priority", "u=3, i")...)
	}
	w.head(urgent, true, get("priority", "u=1")...)
	if err := c.Receive(w.bytes(), 0); err != nil {
		t.Fatal(err)
	}
	c.Allow(0)
	for range 4 {
		c.Write(c.Stream(urgent), bodyPattern[:90_000], false)
	}
	for id := uint32(1); id < urgent; id += 2 {
		c.Write(c.Stream(id), bodyPattern[:500], false)
	}
	c.Allow(maxOvertaken)
	if n := strings.Count(r.text(t, output(c)), " 500"); n != 30 {
		t.Errorf("%d of 30 have left", n)
	}
}

func TestTheEndOfAStreamDoesNotWait(t *testing.T) {
	t.Parallel()
	for allowance, frames := range []string{"DATA 3 0 end", "DATA 3 0 end\nDATA 1 10"} {
		c, r := twoRequests(t, "u=0", "u=7")
		c.Allow(0)
		c.Write(c.Stream(1), bodyPattern[:10], false)
		c.Write(c.Stream(3), nil, true)
		c.Allow(allowance)
		want(t, "output", r.text(t, output(c)), frames)
	}
}

func TestAStreamPrecedesLessUrgentAndLaterSequentialOnes(t *testing.T) {
	t.Parallel()
	for other, precedes := range map[string]bool{"u=2": false, "u=3, i": false, "u=3": true, "u=4, i": true} {
		c, _ := twoRequests(t, "u=3", other)
		c.Allow(0)
		c.Write(c.Stream(3), bodyPattern[:10], false)
		if c.Precedes(c.Stream(1)) != precedes {
			t.Errorf("beside %q: want %v", other, precedes)
		}
	}
}

func TestSmallPiecesShareFrames(t *testing.T) {
	t.Parallel()
	c, r := twoRequests(t, "i", "i")
	a, b, piece := c.Stream(1), c.Stream(3), bodyPattern[:100]
	for range 200 {
		c.Write(a, piece, false)
	}
	want(t, "one stream", r.text(t, output(c)), "DATA 1 16300\nDATA 1 3700")
	for range 50 {
		c.Write(a, piece, false)
		c.Write(b, piece, false)
	}
	want(t, "two streams", r.text(t, output(c)), "DATA 1 100\nDATA 3 100\nDATA 1 4900\nDATA 3 4900")
	c.Write(a, piece, false)
	written := slices.Clone(c.Output()[:headerLen])
	c.Advance(headerLen)
	c.Write(a, piece, false)
	c.Write(a, piece, true)
	want(t, "behind a written header", r.text(t, append(written, output(c)...)), "DATA 1 100\nDATA 1 200 end")
}

func TestOldDownloadsGetEqualShares(t *testing.T) {
	t.Parallel()
	for _, k := range []struct {
		before Now
		size   int
		first  string
	}{{0, 2000, "DATA 3"}, {1, 2000, "DATA 1"}, {1, 10, "DATA 3"}} {
		c, r := twoRequests(t, "u=7", "u=0")
		c.Allow(0)
		c.Write(c.Stream(1), bodyPattern[:k.size], false)
		c.Write(c.Stream(3), bodyPattern[:k.size], false)
		c.ExpirePriorities(k.before)
		c.Allow(1)
		want(t, "output", r.text(t, output(c)), fmt.Sprint(k.first, " ", k.size))
	}
}

func TestAnOldDownloadOvertakesNoNewResponse(t *testing.T) {
	t.Parallel()
	c, _, w, _ := server(t, Config{})
	for i, priority := range []string{"u=7", "u=5", "u=5", "u=1"} {
		w.head(uint32(2*i+1), true, get("priority", priority)...)
		if err := c.Receive(w.bytes(), Now(i)); err != nil {
			t.Fatal(err)
		}
		if i == 1 {
			c.Allow(0)
			c.Write(c.Stream(1), bodyPattern[:2000], false)
			c.ExpirePriorities(1)
		}
	}
	for i, urgency := range []int8{3, 3, 3, 1} {
		if got := c.Stream(uint32(2*i + 1)).Priority().Urgency(); got != urgency {
			t.Errorf("request %d has the urgency %d, want %d", i, got, urgency)
		}
	}
}

func TestThePriorityOfABackendExpires(t *testing.T) {
	t.Parallel()
	c, _ := twoRequests(t, "u=5", "u=4")
	download := c.Stream(1)
	c.SetPriority(download, download.Priority().Overridden("u=0, i=?0"))
	c.Allow(0)
	c.Write(download, bodyPattern[:2000], false)
	c.ExpirePriorities(1)
	if got, other := download.Priority(), c.Stream(3).Priority(); got != other {
		t.Errorf("the download has %+v, and the other response %+v", got, other)
	}
}
