package admin

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
)

func nodesAndKinds(list []terms.Event) string {
	var all []string
	for _, e := range list {
		all = append(all, e.Node+":"+e.Kind)
	}
	return strings.Join(all, " ")
}

func TestAStreamAndTheDashboardHaveTheEventsOfOtherNodes(t *testing.T) {
	m, c, readOnly := startMembers(t)
	for i, node := range []string{"c", "a", "b"} {
		m.fakes[node].tell(terms.Event{Time: time.Now().Add(time.Duration(i-3) * time.Hour), Kind: "worker.exit"})
	}
	const all = "c:worker.exit a:worker.exit b:worker.exit"
	for _, client := range []*Client{c, readOnly} {
		for node, want := range map[string]string{AllNodes: all + " [d]", "b": "b:worker.exit []", "a": ":worker.exit []"} {
			var missing []string
			err := client.On(node, func(nodes []string) { missing = nodes }).Watch(t.Context(), func(batch []terms.Event) error {
				return errors.New(fmt.Sprint(nodesAndKinds(batch), " ", missing))
			})
			if fmt.Sprint(err) != want {
				t.Errorf("node %s: got %v, want %s", node, err, want)
			}
		}
	}
	state, _, err := newAPI(m.fakes["a"], Options{Cluster: m}, everyUser).gather(t.Context(), dashboardState, nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := nodesAndKinds(state.(DashboardState).Events); got != all {
		t.Errorf("the dashboard has %q", got)
	}
}

func TestAStreamHasEachEventOnceAcrossOutagesAndReboots(t *testing.T) {
	m, _, _ := startMembers(t)
	f := &eventFollower{server: newAPI(m.fakes["a"], Options{Cluster: m}, modifies), node: AllNodes, last: map[string]*terms.Event{}}
	at := time.Now()
	tell := func(node string, kinds ...string) {
		for _, kind := range kinds {
			at = at.Add(time.Hour)
			m.fakes[node].tell(terms.Event{Time: at, Kind: kind})
		}
	}
	expect := func(want string) {
		t.Helper()
		if got, _ := f.poll(t.Context()); nodesAndKinds(got) != want {
			t.Errorf("got %q, want %q", nodesAndKinds(got), want)
		}
	}
	duringOutage := func(node, want string) {
		t.Helper()
		handler := m.handlers[node]
		m.handlers[node] = func([]byte) ([]byte, error) { return nil, nil }
		expect(want)
		m.handlers[node] = handler
	}
	reboot := func(node string, recalled int) {
		saved := slices.Clone(m.fakes[node].events)
		m.fakes[node].events = nil
		for _, e := range saved[len(saved)-recalled:] {
			m.fakes[node].tell(e)
		}
	}
	m.fakes["c"].tell(terms.Event{Time: at.Add(-time.Hour), Kind: "past"})
	tell("b", "1", "2", "3")
	duringOutage("c", "b:1 b:2 b:3")
	expect("")
	tell("c", "4")
	tell("b", "5")
	tell("a", "6")
	duringOutage("b", "c:4 a:6")
	expect("b:5")
	reboot("b", 1)
	tell("b", "7")
	expect("b:7")
	reboot("b", 1)
	tell("b", "8", "9") // the number of the last known event is in use again
	expect("b:8 b:9")
	expect("")
}
