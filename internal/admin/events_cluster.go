package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// pollEventsEvery is how often a stream asks the nodes for their new events.
const pollEventsEvery = time.Second

// streamNodes streams the events of the named node, or of AllNodes. The first batch holds their stored events.
func (a *endpointServer) streamNodes(c *call, node string) error {
	f := &eventFollower{server: a, node: node, last: map[string]*terms.Event{}}
	return streamEvents(c, pollEventsEvery, func() ([]terms.Event, <-chan struct{}) {
		list, unanswered := f.poll(c.r.Context())
		c.w.Header()[unansweredHeader] = unanswered // only the first batch can send it
		return list, nil
	})
}

// eventFollower asks each node only for the events that are new, because a node stores up to 1024 of them.
type eventFollower struct {
	server *endpointServer
	node   string                  // a name, or AllNodes
	began  time.Time               // of the first poll; zero until that has ended
	last   map[string]*terms.Event // the newest event that each node has reported, or the zero value
}

// poll returns the events since the last call. A node that does not respond delivers its events in a later call.
func (f *eventFollower) poll(ctx context.Context) (list []terms.Event, unanswered []string) {
	began := time.Now()
	peers := slices.DeleteFunc(slices.Clone(f.server.cluster.Roster()), func(p api.Peer) bool {
		return f.node != AllNodes && p.Name != f.node || !p.Self && p.State == api.PeerLeft
	})
	answers, errs := make([]answer[[]terms.Event], len(peers)), make([]error, len(peers))
	var asking sync.WaitGroup
	for i, p := range peers {
		last := cmp.Or(f.last[p.Name], new(terms.Event))
		f.last[p.Name] = last
		asking.Go(func() { answers[i], errs[i] = f.newEvents(ctx, p, last) })
	}
	asking.Wait()
	for i, err := range errs {
		if err != nil {
			unanswered = append(unanswered, peers[i].Name)
		}
	}
	if f.began.IsZero() {
		f.began = began
	}
	return sumEvents(answers, unanswered), unanswered
}

// newEvents asks one node for the events after last, and updates last. A node numbers its events anew after a reboot, so
// newEvents asks for the last event too. If that event is missing, it selects the new events by their times.
func (f *eventFollower) newEvents(ctx context.Context, p api.Peer, last *terms.Event) (answer[[]terms.Event], error) {
	isKnown := last.Seq > 0
	if isKnown {
		a, err := f.fetch(ctx, p, last.Seq-1)
		if err != nil {
			return a, err
		}
		if len(a.value) > 0 && a.value[0].Seq == last.Seq && a.value[0].Time.Equal(last.Time) {
			*last, a.value = a.value[len(a.value)-1], a.value[1:]
			return a, nil
		}
	}
	a, err := f.fetch(ctx, p, 0)
	if err != nil || len(a.value) == 0 {
		return a, err
	}
	since := last.Time
	if !isKnown && !f.began.IsZero() { // omit the past of a node that appears later
		since = f.began.Add(-a.clock.correction())
	}
	*last = a.value[len(a.value)-1]
	a.value = slices.DeleteFunc(a.value, func(e terms.Event) bool { return !since.IsZero() && !e.Time.After(since) })
	return a, nil
}

func (f *eventFollower) fetch(ctx context.Context, p api.Peer, after uint64) (a answer[[]terms.Event], err error) {
	r := relayedRequest{Method: http.MethodGet, URI: fmt.Sprint(eventsPath, "?after=", after), ReadOnly: f.server.access == everyUser}
	var res relayedResponse
	switch {
	case p.Self:
		res = f.server.execute(ctx, r)
	case p.State != api.PeerAlive: // a call would delay the events of the other nodes
		return a, fmt.Errorf("node %s is %s", p.Name, p.State)
	default:
		askedAt := time.Now()
		if res, err = f.server.ask(ctx, p.Name, r); err != nil {
			return a, err
		}
		a.clock = res.clockOffset(p.Name, askedAt)
	}
	if err := res.err(); err != nil {
		return a, err
	}
	var list []terms.Event
	if err := json.Unmarshal(res.Body, &list); err != nil {
		return a, fmt.Errorf("read the events of node %s: %w", p.Name, err)
	}
	a.node, a.value = p.Name, list
	return a, nil
}
