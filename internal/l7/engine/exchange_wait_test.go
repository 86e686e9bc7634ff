package engine

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"
	"weak"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/l7"
)

// waitRig is an engine on a simulated clock. Its requests record what their client and their backend see.
type waitRig struct {
	*testing.T
	thread *Thread
	seen   []string
}

func newWaitRig(t *testing.T) *waitRig {
	cfg, err := config.Parse([]byte(`{ listeners: { web: { bind: ":1" } }, routes: [{ pool: a }],
		pools: { a: { backends: ["10.0.0.1:1"] } } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	en, err := New(Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { en.CloseLoops() })
	snapshot, err := (&SnapshotBuilder{Engine: en}).Prepare(1, cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	en.Commit(snapshot)
	r := &waitRig{T: t, thread: en.Threads[0]}
	r.thread.simulatedConnect = func(*Exchange, *Backend, bool) (Upstream, bool, *l7.Error) { return &rigBackend{rig: r}, true, nil }
	r.sleep(time.Second)
	return r
}

const rigDeadline = 10 * time.Second

// request returns an upload whose route has been selected, and which has not been dispatched.
func (r *waitRig) request() *Exchange {
	x := r.thread.NewExchange(&rigClient{rig: r})
	x.receive(&l7.Request{Method: "POST", Scheme: "http", Host: "a", Target: "/", Version: l7.HTTP11, Length: -1, Listener: "web",
		Client: netip.MustParseAddrPort("192.0.2.1:1")})
	x.setRoute(x.View.Routes[0])
	x.Deadline, r.seen = x.StartedAt+rigDeadline, nil
	return x
}

// attempt returns an upload whose head has reached a backend.
func (r *waitRig) attempt() *Exchange {
	x := r.request()
	x.dispatch()
	r.seen = nil
	return x
}

func (r *waitRig) sleep(d time.Duration) { r.thread.Loop.Simulate(r.thread.Loop.Now() + d) }
func (r *waitRig) note(parts ...any)     { r.seen = append(r.seen, fmt.Sprint(parts...)) }

func (r *waitRig) step(name string) func(*Exchange) { return func(*Exchange) { r.note(name) } }

// expect compares the events since its last call.
func (r *waitRig) expect(want string) {
	r.Helper()
	expect(r.T, "events", strings.Join(r.seen, ", "), want)
	r.seen = nil
}

type rigClient struct {
	Discard
	rig      *waitRig
	buffered int
	paused   bool
}

func (c *rigClient) SendHead(res *l7.Response, _ bool) { c.rig.note(res.Status) }
func (c *rigClient) PauseBody()                        { c.paused = true }
func (c *rigClient) ResumeBody()                       { c.paused = false }
func (c *rigClient) Buffered() int                     { return c.buffered }
func (c *rigClient) Done()                             { c.rig.note("done") }

type rigBackend struct {
	rig      *waitRig
	buffered int
	paused   bool
}

func (b *rigBackend) SendHead(*l7.Request, bool) { b.rig.note("head") }
func (b *rigBackend) SendBody(p []byte, _ bool)  { b.rig.note("body ", string(p)) }
func (b *rigBackend) SendTrailers(h l7.Header)   { b.rig.note("trailer ", h[0].Name) }
func (b *rigBackend) PauseBody()                 { b.paused = true }
func (b *rigBackend) ResumeBody()                { b.paused = false }
func (b *rigBackend) Buffered() int              { return b.buffered }
func (b *rigBackend) Abort()                     {}

// Each round draws a wait, and the seconds at which it is resumed, expires, loses its client and passes its deadline. The
// tickets of earlier rounds are resumed too, although their exchanges serve other requests by now.
func TestTheFirstOfItsEventsEndsAWait(t *testing.T) {
	r := newWaitRig(t)
	var stale []Ticket
	for round := 0; round < 1000 && !t.Failed(); round++ {
		x, order := r.request(), rand.Perm(4)
		resume, limit, leave, deadline := order[0], order[1], order[2], order[3]
		within := func(second int) time.Duration { return time.Duration(second)*time.Second + time.Second/2 }
		finish := func(x *Exchange) { x.Respond(&l7.Response{Status: 204}) }
		w := Wait{ReadsBody: rand.N(3) == 0, Ended: func(_ *Exchange, outcome string) { r.note(outcome) }}
		if rand.N(2) == 0 {
			w.Limit, w.Expired = within(limit), finish
		}
		if !w.ReadsBody && rand.N(2) == 0 {
			w.Hurry = func() { r.note("hurry") }
		}
		x.Deadline = 0
		if rand.N(4) > 0 {
			x.Deadline = x.StartedAt + within(deadline)
		}
		hasDeadline, isOver, rest := x.Deadline > 0 && w.Hurry == nil, false, ", 204, done"
		ticket := x.Suspend(w)
		for second := range order {
			for _, old := range stale[max(0, len(stale)-10):] {
				old.Resume(r.step("stale"))
			}
			r.sleep(time.Second)
			if second == resume {
				ticket.Resume(finish)
			} else if second == leave && !isOver {
				x.ClientGone(io.EOF)
			}
			want := ""
			switch {
			case isOver:
			case second == resume:
				want = "served" + rest
			case second == limit && w.Expired != nil:
				want = "timeout" + rest
			case second == deadline && hasDeadline:
				want = "gone, 504, done"
			case second == leave && w.Hurry != nil:
				want, rest = "hurry", ", done"
			case second == leave:
				want = "gone, done"
			}
			r.expect(want)
			isOver = isOver || strings.HasSuffix(want, "done")
		}
		stale = append(stale, ticket)
		if t.Failed() {
			t.Logf("wait %+v, order %v, deadline %v", w, order, hasDeadline)
		}
	}
}

func TestDeferredEventsAreCopiedAndKeepTheirOrder(t *testing.T) {
	r := newWaitRig(t)
	x := r.attempt()
	ticket, piece := x.Suspend(Wait{}), []byte("a")
	x.RequestBody(piece, false)
	piece[0] = 'b'
	x.RequestBody(piece, false)
	x.proceed(func(x *Exchange) { ticket = x.Suspend(Wait{}) })
	x.proceed(r.step("step"))
	x.RequestBody([]byte("c"), false)
	x.RequestTrailers(l7.Header{{Name: "sum", Value: "1"}})
	x.UpstreamHead(&l7.Response{Status: 200}, true)
	expect(t, "progress", x.response, responseDeferred)
	expect(t, "events after joining the pieces", len(x.suspension.events), 6)
	expect(t, "the first piece", string(x.suspension.events[0].data), "ab")
	ticket.Resume(r.step("first"))
	r.expect("first")
	ticket.Resume(r.step("second"))
	r.expect("second, step, 200, done")
}

func TestAWaitResumesOnlyTheSidesWhoseReceiversHaveRoom(t *testing.T) {
	r := newWaitRig(t)
	for _, buffered := range []int{HighWater - 1, HighWater, HighWater + 1} {
		x := r.attempt()
		x.Session.Request.Version = l7.HTTP20
		client, backend := x.Downstream.(*rigClient), x.Upstream.(*rigBackend)
		ticket := x.Suspend(Wait{})
		expect(t, "both are paused", client.paused && backend.paused, true)
		client.buffered, backend.buffered = buffered, buffered
		ticket.Resume(func(*Exchange) {})
		expect(t, "the client stays paused", client.paused, buffered >= HighWater)
		expect(t, "the backend stays paused", backend.paused, buffered > HighWater)

		x = r.request()
		x.Session.Request.Version = l7.HTTP20
		ticket = x.Suspend(Wait{})
		x.RequestBody(make([]byte, buffered), false)
		ticket.Resume(func(*Exchange) {})
		expect(t, "without a backend, the client stays paused", x.body.isPaused(), buffered >= HighWater)
	}
}

func TestAWaitingUploadIsReadAheadWithinItsClientsShare(t *testing.T) {
	r := newWaitRig(t)
	const limit = 64 << 20
	r.thread.Engine.Memory.Limit.Store(limit)
	fill := func(x *Exchange) (n int) {
		for ; !x.body.isPaused() && n < limit; n += 1024 {
			x.RequestBody(make([]byte, 1024), false)
		}
		return n
	}
	first, second := r.request(), r.request()
	ticket := first.Suspend(Wait{})
	share := fill(first)
	expect(t, "the share is larger than a buffer, but bounded", share > 2*HighWater && share < limit/2, true)
	ticket.Resume(func(x *Exchange) { x.Suspend(Wait{}) })
	expect(t, "read in the next wait", fill(first), 0)
	second.Suspend(Wait{})
	expect(t, "read for the client's second upload", fill(second), HighWater+1024)
	first.ClientGone(io.EOF)
	second.ClientGone(io.EOF)
	r.expect("done, done")

	x := r.request()
	x.Suspend(Wait{})
	expect(t, "read after the others have left", fill(x), share)
	x = r.attempt()
	x.Suspend(Wait{})
	expect(t, "read behind a head that was sent", fill(x), HighWater)
}

func TestAQueuedRequestReadsItsBodyAndAwaitsABlockingPhase(t *testing.T) {
	r := newWaitRig(t)
	x := r.request()
	x.pauseRequestBody()
	queue := x.Suspend(Wait{ReadsBody: true})
	expect(t, "queued, so that even a half-close ends it", x.IsQueued(), true)
	expect(t, "paused in a queue", x.body.isPaused(), false)
	x.RequestBody([]byte("a"), false)
	phase := x.Suspend(Wait{})
	queue.Resume((*Exchange).dispatch)
	r.expect("")
	phase.Resume(r.step("phase"))
	r.expect("phase, head, body a")
}

func TestOnlyAWaitThatFailsItsRequestDiscardsTheResponse(t *testing.T) {
	r := newWaitRig(t)
	var page Ticket
	failSlowly := func(x *Exchange) { x.Failure = &l7.Error{Status: 504}; page = x.Suspend(Wait{}) }
	for want, expired := range map[string]func(*Exchange){"page": failSlowly, "limit, 200, done": r.step("limit")} {
		x := r.attempt()
		page = x.Suspend(Wait{Limit: time.Second, Expired: expired})
		x.UpstreamHead(&l7.Response{Status: 200}, true)
		r.sleep(2 * time.Second)
		r.sleep(rigDeadline) // which does not cut an error page short
		page.Resume(r.step("page"))
		r.expect(want)
	}
}

func TestAnErrorPageKeepsItsOwnDeferredEvents(t *testing.T) {
	r := newWaitRig(t)
	x := r.request()
	f := Filter{blocking: new(fairshare.Counter)}
	f.Blocking, f.ResponseBody = true, func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return p, nil }
	x.useChain(new(NewChain([]Filter{f})))
	x.Failure = &l7.Error{Status: 502}
	x.Respond(&l7.Response{Status: 502, Body: []byte("page"), Trailer: l7.Header{{Name: "sum", Value: "1"}}})
	r.expect("502")
	for x.suspension != nil {
		runtime.Gosched()
		r.sleep(0)
	}
	r.expect("done")
}

func TestAWaitDoesNotRestartTheTimeoutOfItsNextStep(t *testing.T) {
	r := newWaitRig(t)
	x := r.request()
	x.Timeout.Idle, x.Timeout.DefaultIdle = time.Second, false
	x.Suspend(Wait{}).Resume(func(x *Exchange) { x.beginUpload(x.ChoosePool()) })
	r.sleep(2 * time.Second)
	r.expect("408, done")
}

func TestATunnelLastsFromThe101ToItsEnd(t *testing.T) {
	for p := range tunnelExpired + 1 {
		expect(t, fmt.Sprint("state ", p), p.isTunnel(), p == responseSwitching || p == tunnelOpen || p == tunnelExpired)
	}
}

func TestTheDeadlineOfAWaitBlamesOnlyAClientThatIsBehind(t *testing.T) {
	r := newWaitRig(t)
	for buffered, want := range map[int]int{HighWater: 504, HighWater + 1: 408} {
		x := r.attempt()
		x.Downstream.(*rigClient).buffered = buffered
		x.Suspend(Wait{})
		r.sleep(rigDeadline + time.Second)
		expect(t, "status", r.seen[0], fmt.Sprint(want))
	}
}

func TestAnOverduePhaseKeepsNoPieceOfItsExchange(t *testing.T) {
	r := newWaitRig(t)
	x, piece := r.request(), make([]byte, 1<<20)
	hangs := func(*l7.Session, []byte, bool) ([]byte, error) { <-t.Context().Done(); return nil, nil }
	f, kept := &Filter{blocking: new(fairshare.Counter)}, weak.Make(&piece[0])
	f.RequestBody = hangs
	x.callBlocking(f, phaseCall{phase: phaseRequestBody, piece: piece}, nil)
	r.sleep(rigDeadline + time.Second)
	r.expect("504, done")
	runtime.GC()
	expect(t, "the piece is freed", kept.Value() == nil, true)
}

func TestAGapInABodyDiscardsThePhasesResult(t *testing.T) {
	r := newWaitRig(t)
	x := r.attempt()
	ticket := x.Suspend(Wait{})
	(*spoolUser)(x).Lost(io.ErrUnexpectedEOF)
	ticket.Resume(r.step("phase"))
	r.expect("502, done")
}

func TestEventsEndWithTheirRequest(t *testing.T) {
	r := newWaitRig(t)
	x := r.attempt()
	ticket := x.Suspend(Wait{})
	x.RequestBody([]byte("a"), false)
	x.proceed(r.step("step"))
	ticket.Resume(func(x *Exchange) { x.Respond(&l7.Response{Status: 204}) })
	r.expect("204, done")
}

func TestOffloadedWorkIsBoundedAndCancelled(t *testing.T) {
	r, cancelled := newWaitRig(t), make(chan error)
	var running fairshare.Counter
	for range 100 {
		running.Add(r.request().ShareOwner())
	}
	r.request().Offload(&running, 1, nil, func(err error) { r.note(err.(*l7.Error).Status) })
	r.expect("503")
	x := r.request()
	x.Offload(&running, 1000, func(ctx context.Context) error { <-ctx.Done(); cancelled <- ctx.Err(); return nil }, nil)
	x.ClientGone(io.EOF)
	r.expect("done")
	expect(t, "the end of the context", <-cancelled, context.Canceled)
}

func TestWrongTransitionsPanicInTests(t *testing.T) {
	r := newWaitRig(t)
	for name, wrong := range map[string]func(*Exchange){
		"two waits":              func(x *Exchange) { x.Suspend(Wait{}); x.Suspend(Wait{}) },
		"a queue with a backend": func(x *Exchange) { x.Suspend(Wait{ReadsBody: true}) },
		"a second head":          func(x *Exchange) { x.UpstreamHead(&l7.Response{Status: 200}, false); x.Respond(new(l7.Response)) },
	} {
		x := r.attempt()
		expect(t, name, panics(func() { wrong(x) }), true)
	}
}
