package top

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/stats"
)

var began = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// looked is a model that has seen these flows of backends for a second.
func looked(flows ...admin.TrafficCounters) *model {
	m := newModel()
	start := admin.Traffic{Time: began, Node: "edge-1", State: "serving"}
	for _, f := range flows {
		start.Backends = append(start.Backends, admin.TrafficCounters{Name: f.Name})
	}
	m.learn(start)
	m.learn(admin.Traffic{Time: began.Add(time.Second), Node: "edge-1", State: "serving", Backends: flows})
	return m
}

func names(all []rate) string {
	var out []string
	for _, r := range all {
		out = append(out, r.name)
	}
	return strings.Join(out, " ")
}

func press(m *model, keys ...string) {
	for _, k := range keys {
		m.key(k)
	}
}

func TestTheHitRatioIsShownForListenersWithACache(t *testing.T) {
	m := newModel()
	shown := func(listeners ...admin.TrafficCounters) string {
		m.learn(admin.Traffic{Time: m.last.Time.Add(time.Second), Listeners: listeners})
		var out []string
		for _, l := range m.listenerLines(0) {
			out = append(out, strings.Join(strings.Fields(l.text)[:5], " "))
		}
		return strings.Join(out, "\n")
	}
	m.learn(admin.Traffic{Time: began})
	if got := shown(admin.TrafficCounters{Name: "web", Requests: 9}); strings.Contains(got, "CACHED") {
		t.Errorf("without a cache:\n%s", got)
	}
	shown(admin.TrafficCounters{Name: "web", Requests: 100, Cacheable: 100, Cached: 100}, admin.TrafficCounters{Name: "api"})
	got := shown(admin.TrafficCounters{Name: "web", Requests: 300, Cacheable: 300, Cached: 150},
		admin.TrafficCounters{Name: "api", Requests: 7})
	if want := "LISTENER CONN REQ/S ERR/S CACHED\nweb 0 200 0 25.0%\napi 0 7.0 0 -"; got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestRatesAreOfTheTimeBetweenTwoLooks(t *testing.T) {
	m := newModel()
	latency := func(n uint64) *admin.Latency {
		return &admin.Latency{Count: 900 + 100*n, Buckets: []admin.LatencyBucket{
			{Seconds: .0005, N: 900}, {Seconds: .001, N: 50 * n}, {Seconds: .01, N: 40 * n}, {Seconds: .1, N: 10 * n},
		}}
	}
	m.learn(admin.Traffic{
		Time: began, Listeners: []admin.TrafficCounters{{Name: "web", Requests: 1000, Errors: 5, BytesOut: 1e6, Latency: latency(7)}},
	})
	if r := m.listeners[0]; r.requests != 0 || !r.timed {
		t.Errorf("after one look: %+v, want no rates", r)
	}
	m.learn(admin.Traffic{
		Time:      began.Add(2 * time.Second),
		Listeners: []admin.TrafficCounters{{Name: "web", Requests: 1200, Errors: 6, BytesOut: 3e6, Connections: 4, Latency: latency(8)}},
	})
	r := m.listeners[0]
	if r.requests != 100 || r.errors != .5 || r.out != 1e6 || r.connections != 4 {
		t.Errorf("rates %+v", r)
	}
	if r.p50 != time.Millisecond || r.p90 != 10*time.Millisecond || r.p99 != 100*time.Millisecond {
		t.Errorf("percentiles %s %s %s, want 1ms 10ms 100ms", r.p50, r.p90, r.p99)
	}
	m.learn(admin.Traffic{Time: began.Add(3 * time.Second), Listeners: []admin.TrafficCounters{{Name: "web", Requests: 7}}})
	if r := m.listeners[0]; r.requests != 0 || r.timed {
		t.Errorf("reset counters give %+v, want no rate", r)
	}
}

func TestBackendsAreSortedByTheChosenColumn(t *testing.T) {
	m := looked(
		admin.TrafficCounters{Name: "app/a", Requests: 10, Errors: 3, Connections: 1, State: "up"},
		admin.TrafficCounters{Name: "app/b", Requests: 30, Connections: 2, State: "down"},
		admin.TrafficCounters{Name: "app/c", Requests: 20, Errors: 1, Connections: 9, State: "up"})
	for _, c := range []struct {
		keys []string
		want string
	}{
		{nil, "app/b app/c app/a"},
		{[]string{"r"}, "app/a app/c app/b"},
		{[]string{"r", "s"}, "app/a app/c app/b"}, // errors
		{[]string{"S", "S"}, "app/b app/a app/c"}, // active: none, so by name... and then ACTIVE before it
	} {
		press(m, c.keys...)
		if c.keys != nil && c.keys[0] == "S" {
			continue // shown below by its head
		}
		if got := names(m.shown()); got != c.want {
			t.Errorf("after %q: %s, want %s", c.keys, got, c.want)
		}
	}
	if head, _ := m.row(rate{}, m.columns, 12, true); !strings.Contains(head, "vACTIVE") {
		t.Errorf("the head %q does not say what it is sorted by", head)
	}
	for range m.columns {
		press(m, "s")
	}
	if head, _ := m.row(rate{}, m.columns, 12, true); !strings.Contains(head, "vACTIVE") {
		t.Errorf("after all columns the first is not back: %q", head)
	}
}

func TestKeysChooseAndDrainABackend(t *testing.T) {
	m := looked(admin.TrafficCounters{Name: "app/a", Requests: 10}, admin.TrafficCounters{Name: "app/b", Requests: 30})
	press(m, "d")
	if m.override != nil || !strings.Contains(m.message, "select a backend") {
		t.Errorf("a drain of nothing: %v, %q", m.override, m.message)
	}
	press(m, "j", "j", "d")
	if m.override != nil || m.confirming != "drain" {
		t.Errorf("it did not ask before a drain of %s", m.selected)
	}
	press(m, "n")
	if m.override != nil || m.confirming != "" {
		t.Error("no is no")
	}
	press(m, "\x1b[A", "d", "y")
	if m.override == nil || m.override.ID.String() != "app/b" || !*m.override.Drain {
		t.Errorf("order %+v, want a drain of app/b", m.override)
	}
	m.override = nil
	press(m, "G", "u", "y")
	if m.override == nil || m.override.ID.String() != "app/a" || *m.override.Drain {
		t.Errorf("order %+v, want that of app/a taken back", m.override)
	}
	if !m.key("q") {
		t.Error("q does not end it")
	}
}

// The selected backend stays selected when the order changes.
func TestTheChosenBackendStaysChosen(t *testing.T) {
	m := looked(admin.TrafficCounters{Name: "app/a", Requests: 10}, admin.TrafficCounters{Name: "app/b", Requests: 30})
	press(m, "j")
	m.learn(admin.Traffic{
		Time: began.Add(2 * time.Second), Backends: []admin.TrafficCounters{{Name: "app/a", Requests: 1000}, {Name: "app/b", Requests: 31}},
	})
	if names(m.shown()) != "app/a app/b" || m.selected != "app/b" {
		t.Errorf("%s, chosen %s; want app/b still", names(m.shown()), m.selected)
	}
}

func TestAFilterHidesTheRest(t *testing.T) {
	m := looked(admin.TrafficCounters{Name: "app/a"}, admin.TrafficCounters{Name: "db/b"})
	press(m, "/", "d", "b", "q")
	if !m.typing || m.filter != "dbq" {
		t.Errorf("typing %v, filter %q", m.typing, m.filter)
	}
	press(m, "\x7f", "\r")
	if names(m.shown()) != "db/b" || m.typing {
		t.Errorf("shown %s", names(m.shown()))
	}
	press(m, "/", "\x1b")
	if names(m.shown()) != "app/a db/b" {
		t.Errorf("after Esc: %s", names(m.shown()))
	}
}

// However many backends there are, the picture fits, the chosen one is in it,
// and the keys stand at the bottom.
func TestThePictureFitsTheTerminal(t *testing.T) {
	var flows []admin.TrafficCounters
	for i := range 500 {
		flows = append(flows, admin.TrafficCounters{
			Name: fmt.Sprintf("a-pool-with-quite-a-long-name/10.20.%d.%d:8080", i/256, i%256), State: "up", Requests: float64(i),
		})
	}
	m := looked(flows...)
	for _, size := range [][2]int{{80, 24}, {40, 12}, {200, 50}} {
		for _, keys := range [][]string{nil, {"j"}, {"G"}, {"\x1b[5~", "\x1b[5~"}, {"g"}} {
			press(m, keys...)
			lines := m.lines(size[0], size[1])
			if len(lines) != size[1] {
				t.Errorf("%v: %d lines", size, len(lines))
			}
			for _, l := range lines {
				if len([]rune(l.text)) > size[0] {
					t.Errorf("%v: a line of %d: %q", size, len(l.text), l.text)
				}
			}
			marked := slices.ContainsFunc(lines, func(l line) bool { return strings.HasPrefix(l.text, "> ") })
			if marked != (m.selected != "") {
				t.Errorf("%v after %q: the chosen backend is shown: %v", size, keys, marked)
			}
			if !strings.HasPrefix(lines[len(lines)-1].text, "q quit") {
				t.Errorf("%v: the last line is %q", size, lines[len(lines)-1].text)
			}
		}
	}
}

// In a narrow terminal, columns disappear before names are truncated, and the column that
// sorts the table is the last to go.
func TestANarrowTerminalKeepsNames(t *testing.T) {
	m := looked(admin.TrafficCounters{Name: "shop/192.0.2.101:8080", State: "up", Requests: 10})
	for width, want := range map[int]string{
		120: "BACKEND STATE CONN ACTIVE vREQ/S ERR/S P50 P90 P99",
		80:  "BACKEND STATE ACTIVE vREQ/S ERR/S P50 P99",
		60:  "BACKEND STATE vREQ/S ERR/S P99",
	} {
		lines := m.lines(width, 20)
		head := slices.IndexFunc(lines, func(l line) bool { return strings.Contains(l.text, "BACKEND") })
		if got := strings.Join(strings.Fields(lines[head].text), " "); got != want || len(lines[head].text) != width {
			t.Errorf("%d columns: %q, want %q", width, lines[head].text, want)
		}
		if !strings.Contains(lines[head+1].text, "shop/192.0.2.101:8080 up") {
			t.Errorf("%d columns: %q", width, lines[head+1].text)
		}
	}
}

func TestPacketsTakeAsManyLinesAsTheyNeed(t *testing.T) {
	m := looked()
	m.packets = []rate{{state: "pass", name: "xdp_local", packets: 251},
		{state: "pass", name: "xdp_not_vip", packets: 192}, {state: "send", name: "xdp_sent", packets: 3}}
	var got []string
	for _, l := range m.lines(60, 20) {
		if strings.Contains(l.text, "xdp_") {
			got = append(got, l.text)
		}
	}
	want := []string{"packets/s  pass xdp_local 251  pass xdp_not_vip 192", "           send xdp_sent 3.0"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

func TestCurvesShowTheLastLooks(t *testing.T) {
	if got := curve([]float64{9, 0, 1, 4, 8}, 4); got != "_▁▄█" {
		t.Errorf("got %q", got)
	}
	if got := curve([]float64{5}, 3); got != "  █" {
		t.Errorf("got %q", got)
	}
	if m := looked(); len(m.curves(80, 24)) != 1 {
		t.Error("block characters on a terminal that may not have them")
	}
}

func TestASequenceOfBytesIsOneKey(t *testing.T) {
	got := splitKeys("j\x1b[A\x1b[6~q\x1bOB\x1b")
	want := []string{"j", "\x1b[A", "\x1b[6~", "q", "\x1bOB", "\x1b"}
	if !slices.Equal(got, want) {
		t.Errorf("keys %q, want %q", got, want)
	}
}

// A name must not drive the terminal.
func TestThePictureHasNoControlCharacters(t *testing.T) {
	m := looked(admin.TrafficCounters{Name: "app/\x1b[31mred\n", Requests: 1})
	for _, l := range m.lines(80, 24) {
		if strings.ContainsFunc(l.text, func(r rune) bool { return r < ' ' }) {
			t.Errorf("line %q", l.text)
		}
	}
}

func TestRoutesAreListedWithTheSlowestFirst(t *testing.T) {
	route := func(name string, requests uint64, seconds float64) admin.TrafficCounters {
		bucket, _ := slices.BinarySearch(stats.TimingBounds[:], seconds)
		return admin.TrafficCounters{Name: name, Requests: float64(requests),
			Latency: admin.LatencyOf(&stats.Timing{First: bucket, Counts: []uint64{requests}})}
	}
	m := newRouteModel()
	m.learn(admin.Traffic{Time: began})
	m.learn(admin.Traffic{Time: began.Add(time.Second), Backends: []admin.TrafficCounters{{Name: "app/10.0.0.1:80"}},
		Routes: []admin.TrafficCounters{route("home", 500, 0.02), route("search", 2, 0.3), {Name: "idle"}}})
	var got []string
	for _, l := range m.rowLines(80, 9) {
		got = append(got, strings.Join(strings.Fields(l.text), " "))
	}
	want := []string{"ROUTE REQ/S ERR/S P50 P90 vP99", "search 2.0 0 288ms 288ms 288ms", "home 500 0 19ms 19ms 19ms", "idle 0 0 - - -"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	press(m, "j", "d", "y")
	if m.override != nil {
		t.Errorf("the key d has drained the route %s", m.selected)
	}
}

func TestPrintedPercentilesAreWithinATenthOfTheTruth(t *testing.T) {
	for seconds := 11e-6; seconds < 1000; seconds *= 1.001 {
		bucket, _ := slices.BinarySearch(stats.TimingBounds[:], seconds)
		var r rate
		r.percentiles(nil, admin.LatencyOf(&stats.Timing{First: bucket, Counts: []uint64{100}}))
		for _, d := range []time.Duration{r.p50, r.p99} {
			if shown, err := time.ParseDuration(r.latency(d)); err != nil || math.Abs(shown.Seconds()/seconds-1) > 0.1 {
				t.Fatalf("requests that take %v s are shown as %s", seconds, r.latency(d))
			}
		}
	}
}

func TestTheLastMinutesRankQuietRoutes(t *testing.T) {
	m := newRouteModel()
	idle := []admin.TrafficCounters{{Name: "broken", Requests: 90}, {Name: "fast", Requests: 90}, {Name: "slow", Requests: 90}}
	m.learn(admin.Traffic{Time: began, Routes: idle})
	m.learn(admin.Traffic{Time: began.Add(time.Second), Routes: idle})
	taking := func(seconds float64) *admin.Latency {
		return &admin.Latency{Count: 10, Buckets: []admin.LatencyBucket{{Seconds: seconds, N: 10}}}
	}
	m.learnMinutes(admin.LastMinutes{Seconds: 200, Routes: []admin.TrafficCounters{{Name: "slow", Requests: 10, Latency: taking(3)},
		{Name: "fast", Requests: 10, Latency: taking(.002)}, {Name: "broken", Requests: 10, Errors: 10, Latency: taking(.001)}}})
	if got := names(m.shown()); got != "slow fast broken" || m.windowLine().text != "in the last 3m20s:" {
		t.Errorf("by P99, the order is %s %s", m.windowLine().text, got)
	}
	m.sort = indexOf(m.columns, "ERR/S")
	if first := m.shown()[0]; first.name != "broken" || amount(first.errors) != "0.050" {
		t.Errorf("by errors, the first is %+v", first)
	}
}

func TestTheOldCountsOfAnAddedListenerAreNoRate(t *testing.T) {
	m := newModel()
	m.learn(admin.Traffic{Time: began})
	m.learn(admin.Traffic{Time: began.Add(time.Second), Listeners: []admin.TrafficCounters{{Name: "web", Requests: 9000}}})
	if got := m.all().requests; got != 0 {
		t.Errorf("got %v requests a second", got)
	}
}
