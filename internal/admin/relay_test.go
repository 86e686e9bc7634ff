package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// member is a node whose counters are multiples of n.
type member struct {
	*fake
	name     string
	n        int
	problems []api.Problem
}

func (m member) Status(context.Context) (Status, error) {
	return Status{Node: m.name, Connections: m.n, Problems: append([]api.Problem{}, m.problems...),
		Routes: []Route{}, Pools: []Pool{}, Services: []Service{}, Workers: []api.Worker{{Name: "1.0"}},
		Listeners: []Listener{{Name: "web", Requests: float64(10 * m.n)}},
		Nodes:     []Node{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d", State: "dead"}}}, nil
}

func (m member) Backends(context.Context) ([]Backend, error) {
	return []Backend{{ID: "app/x:1", State: map[bool]string{true: "down", false: "up"}[m.name == "c"], Requests: uint64(m.n)}}, nil
}

// members is a cluster of the nodes a to d, as a sees it. d is dead.
type members struct {
	fakes    map[string]*fake
	handlers map[string]func([]byte) ([]byte, error)
	calls    atomic.Int64
	lose     atomic.Int64 // number of the next calls to b that fail
}

func (*members) Roster() (all []api.Peer) {
	for _, name := range []string{"a", "b", "c", "d"} {
		all = append(all, api.Peer{Member: steering.Member{Name: name}, Self: name == "a", State: api.PeerAlive})
	}
	all[3].State = api.PeerDead
	return all
}

func (m *members) Call(_ context.Context, peer, _ string, request []byte) ([]byte, error) {
	m.calls.Add(1)
	if peer == "d" || peer == "b" && m.lose.Add(-1) >= 0 {
		return nil, errors.New("node " + peer + " is unreachable")
	}
	return m.handlers[peer](request)
}

// startMembers returns the cluster, and clients for the admin socket and the read-only socket of a.
func startMembers(t *testing.T) (m *members, full, readOnly *Client) {
	m = &members{fakes: map[string]*fake{}, handlers: map[string]func([]byte) ([]byte, error){}}
	o := Options{Log: slog.New(slog.DiscardHandler), Cluster: m}
	for i, name := range []string{"a", "b", "c"} {
		m.fakes[name] = newFake()
		node := member{m.fakes[name], name, i +
			1, []api.Problem{{Subject: "backend x", Kind: "errors", Text: fmt.Sprint(i, " %")}, {Subject: api.Subject("disk of " + name)}}}
		m.handlers[name] = Relay(t.Context(), node, o)
		if name == "a" {
			full, readOnly = dialHandler(t, Handler(node, o)), dialHandler(t, ReadOnlyHandler(node, o))
		}
	}
	return m, full, readOnly
}

func dialHandler(t *testing.T, h http.Handler) *Client {
	path := filepath.Join(t.TempDir(), "s")
	l, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	s := &httptest.Server{Listener: l, Config: &http.Server{Handler: h, ConnContext: withPeer}}
	s.Start()
	t.Cleanup(s.Close)
	return Dial(path)
}

func TestASumHasAllNodes(t *testing.T) {
	m, c, _ := startMembers(t)
	if _, err := c.Status(t.Context()); err != nil || m.calls.Load() != 0 {
		t.Fatalf("a request without the parameter caused %d calls: %v", m.calls.Load(), err)
	}
	m.lose.Store(1) // as during an upgrade
	var missing []string
	c = c.On(AllNodes, func(nodes []string) { missing = nodes })
	s, err := c.Status(t.Context())
	if err != nil || s.Connections != 6 || s.Listeners[0].Requests != 60 || *s.Nodes[2].Connections != 3 ||
		len(s.Workers) != 3 || s.Workers[1].Node != "b" {
		t.Fatalf("got %+v, %v", s, err)
	}
	if !slices.Equal(missing, []string{"d"}) || !slices.Equal(s.Unanswered, missing) {
		t.Errorf("the header names %v and the status %v, want the dead node", missing, s.Unanswered)
	}
	want := []api.Problem{{Subject: "backend x", Kind: "errors", Text: "0 %", Nodes: []string{"a", "b", "c"}},
		{Subject: "disk of a"}, {Subject: "disk of b", Nodes: []string{"b"}}, {Subject: "disk of c", Nodes: []string{"c"}}}
	if !reflect.DeepEqual(s.Problems, want) {
		t.Errorf("problems:\n%+v, want\n%+v", s.Problems, want)
	}
	all, err := c.Backends(t.Context())
	if err != nil || all[0].Requests != 6 || all[0].State != "up" || !slices.Equal(all[0].Elsewhere["down"], []string{"c"}) {
		t.Errorf("got %+v, %v", all, err)
	}
}

func TestASilentNodeIsAProblem(t *testing.T) {
	s := sumStatus([]answer[Status]{{node: "a", value: Status{Nodes: []Node{{Name: "a"}, {Name: "b", State: "serving"}}}}}, []string{"b"})
	if len(s.Problems) != 1 || s.Problems[0].Subject != "node b" {
		t.Errorf("got %+v", s.Problems)
	}
}

func TestARequestReachesOneNode(t *testing.T) {
	m, c, readOnly := startMembers(t)
	for _, client := range []*Client{c, readOnly} {
		if s, err := client.On("b", nil).Status(t.Context()); err != nil || s.Node != "b" {
			t.Errorf("got %+v, %v; want node b", s, err)
		}
	}
	if err := c.On("b", nil).DrainNode(t.Context(), DrainRequest{Drain: true}, api.ChangeOptions{Match: "4@b"}); err != nil {
		t.Fatal(err)
	}
	if b := m.fakes["b"]; len(b.asked()) != 1 || len(m.fakes["a"].asked()) != 0 ||
		!strings.HasSuffix(b.ask.By, ") on a") || b.ask.Match != "4@b" {
		t.Errorf("b got %v with %+v", b.asked(), b.ask)
	}
	for node, code := range map[string]string{"e": CodeNotFound, "d": CodeUnknown, AllNodes: CodeRequest} {
		err := c.On(node, nil).DrainNode(t.Context(), DrainRequest{Drain: true}, api.ChangeOptions{})
		if e, _ := errors.AsType[*Error](err); e == nil || e.Code != code {
			t.Errorf("drain %s: %v, want %s", node, err, code)
		} else if strings.Contains(e.Detail, "may still execute") != (code == CodeUnknown) {
			t.Errorf("drain %s: %v; only an unanswered request may take effect later", node, err)
		}
	}
}

func TestPeersCannotRequestOtherChanges(t *testing.T) {
	m, _, _ := startMembers(t)
	for _, r := range []relayedRequest{
		{Method: "POST", URI: "/v1/upgrade", Body: []byte("{}")},
		{Method: "POST", URI: "/v1/nodes/drain", Body: []byte("{}"), ReadOnly: true},
		{Method: "GET", URI: "/v1/cluster/backup"},
	} {
		res, err := newAPI(nil, Options{Cluster: m}, modifies).ask(t.Context(), "b", r)
		if err != nil || res.Status != http.StatusNotFound || len(m.fakes["b"].asked()) > 0 {
			t.Errorf("%s: status %d, %v", r.URI, res.Status, err)
		}
	}
}

func TestPointsAddUpByStep(t *testing.T) {
	point := func(ms int64, rate float32) Point {
		return Point{Time: ms, Requests: map[string]float32{"web": rate}, Latency: []float32{rate, 2}, HitRatio: new(rate / 4)}
	}
	got := sumPoints([]answer[[]Point]{{node: "a", value: []Point{point(5003, 1), point(10_002, 1)}},
		{node: "b", value: []Point{point(5100, 3)}}, {node: "c", value: []Point{{Time: 5001}}}})
	if text, _ := json.Marshal(got); string(text) != `[{"time":5000,"requests":{"web":4},"latency":[3,2],"hit_ratio":0.5}]` {
		t.Errorf("got %s", text)
	}
}

func TestTheDashboardBeginsWithTheProblemsAndBackendsOfAllNodes(t *testing.T) {
	testenv.SkipIfShort(t)
	b := newBrowser(t)
	m, _, _ := startMembers(t)
	m.fakes["c"].tell(terms.Event{Time: time.Now(), Kind: "worker.exit"})
	s := httptest.NewServer(ReadOnly(member{fake: newFake(), name: "a", n: 1}, Options{Cluster: m}))
	defer s.Close()
	defer s.CloseClientConnections()
	b.Must("/url", map[string]any{"url": s.URL + "/"}, nil)
	for id, text := range map[string]string{
		"facts": "sum of 3 of 4 nodes, without d", "problems": "on b, c: backend x", "backends": "up; down on c",
		"events": "c\tworker.exit",
	} {
		b.Until(id+" shows "+text, fmt.Sprintf("document.getElementById(%q).innerText.includes(%q)", id, text))
	}
	b.Until("problems and backends come first",
		"[...document.querySelectorAll('section')].slice(0, 2).map((s) => s.id).join() === 'problems,backends'")
}
