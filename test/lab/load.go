package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The kinds of connections.
const (
	short  = "short"  // one request, then closed
	keep   = "keep"   // a request per think time, until the proxy closes
	stream = "stream" // one response that never ends
	held   = "held"   // one request, then idle until the next command
	tunnel = "tunnel" // bytes both ways, through the TCP proxy
	slow   = "slow"   // responses that last 10 s, one after the other
	http3  = "http3"  // as keep, over QUIC, from changing ports
)

const (
	patience    = 8 * time.Second // for a connection, a response, the next line of a stream
	think       = 250 * time.Millisecond
	maxFailures = 20_000 // with details; all are counted
)

// load opens connections through the VIP and counts their outcomes. It retries nothing, so
// that every error that a client would see counts as a failure.
type load struct {
	target netip.AddrPort

	connect, answer atomic.Int64 // timeouts in ns
	life            atomic.Int64 // generation of the tunnels and HTTP/3 connections: older ones end
	rebinds         atomic.Int64 // HTTP/3 clients change their ports when it grows

	mu    sync.Mutex // guards the fields below
	tally report
	live  map[*flow]bool
	held  []*flow
}

// flow is one connection.
type flow struct {
	*flows.Flow // its Conn is nil with HTTP/3
	quic        *rig.QUICConn
	id          string // a connection ID of the server, from the first response on
	kind        string
	node        string // sender of the first response; "" before

	nonce string // the next response must contain it; "": any response is right
}

// report counts outcomes since the previous report.
type report struct {
	Kinds    map[string]tally `json:"kinds"`
	Nodes    map[string]int   `json:"nodes"` // connections by the sender of the first response
	Failures []failure        `json:"failures"`
}

type tally struct {
	Opened   int `json:"opened"`
	Requests int `json:"requests"`
	Ended    int `json:"ended"`  // closed by the load
	Moved    int `json:"moved"`  // closed by the proxy between two requests
	Failed   int `json:"failed"` // refused, timed out, truncated or reset
	Reset    int `json:"reset"`  // failed with a reset or a refusal
	Live     int `json:"live"`
	Slowest  ms  `json:"slowest"`  // from dialling to the head of the first response
	Rebound  int `json:"rebound"`  // changes of the client's port
	Repeated int `json:"repeated"` // datagrams that were sent again
}

// ms is a duration in milliseconds.
type ms int

func inMS(d time.Duration) ms { return ms(d.Milliseconds()) }

func (m ms) duration() time.Duration { return time.Duration(m) * time.Millisecond }

func (t tally) plus(o tally) tally {
	return tally{
		t.Opened + o.Opened, t.Requests + o.Requests, t.Ended + o.Ended, t.Moved + o.Moved, t.Failed + o.Failed, t.Reset + o.Reset,
		t.Live + o.Live, max(t.Slowest, o.Slowest), t.Rebound + o.Rebound, t.Repeated + o.Repeated,
	}
}

// all is the sum over the kinds.
func (r report) all() (sum tally) {
	for _, t := range r.Kinds {
		sum = sum.plus(t)
	}
	return sum
}

// failure is a connection with an error that a client would see.
type failure struct {
	Kind   string    `json:"kind"`
	Stage  string    `json:"stage"`        // connect | request | response | idle | stream | wrong
	Port   int       `json:"port"`         // the client's; 0 with HTTP/3
	ID     string    `json:"id,omitempty"` // with HTTP/3
	Node   string    `json:"node,omitempty"`
	Opened time.Time `json:"opened"`
	At     time.Time `json:"at"`
	Reset  bool      `json:"reset"`
	Error  string    `json:"error"`

	Answers int       `json:"answers"` // responses before the failure
	Asked   time.Time `json:"asked"`   // time of the last request
}

func (f failure) String() string {
	return fmt.Sprintf("%s %s connection from port %d to %q, %v old, %d answers, last asked %v ago, at %s: %s",
		f.At.Format("15:04:05.000"), f.Kind, f.Port, f.Node,
		f.At.Sub(f.Opened).Round(time.Millisecond), f.Answers, f.At.Sub(f.Asked).Round(100*time.Microsecond), f.Stage, f.Error)
}

// liveFlow is an entry of /flows.
type liveFlow struct {
	Kind string `json:"kind"`
	Port int    `json:"port"`
	Node string `json:"node"`
	ID   string `json:"id,omitempty"`
}

func newLoad(target netip.AddrPort) *load {
	l := &load{target: target, live: map[*flow]bool{}}
	l.connect.Store(int64(patience))
	l.answer.Store(int64(patience))
	l.reset()
	return l
}

func (l *load) reset() {
	l.tally = report{Kinds: map[string]tally{}, Nodes: map[string]int{}, Failures: []failure{}}
}

// take returns the counts since the previous take.
func (l *load) take() report {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.tally
	for f := range l.live {
		t := r.Kinds[f.kind]
		t.Live++
		r.Kinds[f.kind] = t
	}
	l.reset()
	return r
}

func (l *load) count(kind string, t tally) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tally.Kinds[kind] = l.tally.Kinds[kind].plus(t)
}

// dial connects from the given port, or from any port if that is 0. It returns nil after a
// failure.
func (l *load) dial(ctx context.Context, kind string, port int, to netip.AddrPort) *flow {
	c := flows.Client{To: to, ConnectTimeout: time.Duration(l.connect.Load()),
		Bind: func() netip.AddrPort { return netip.AddrPortFrom(netip.Addr{}, uint16(port)) }}
	if kind == natUDP {
		c.Network, c.Repeat = "udp", beat
	}
	dialed, err := c.Dial(ctx)
	f := &flow{Flow: dialed, kind: kind}
	if err != nil {
		l.fail(f, "connect", err)
		return nil
	}
	l.opened(f)
	return f
}

func (l *load) opened(f *flow) {
	l.count(f.kind, tally{Opened: 1})
	l.mu.Lock()
	defer l.mu.Unlock()
	l.live[f] = true
}

// port returns the client's port; 0 with HTTP/3.
func (f *flow) port() int {
	if f.Conn == nil {
		return 0
	}
	local, _ := netip.ParseAddrPort(f.LocalAddr().String())
	return int(local.Port())
}

// open connects and sends the first request.
func (l *load) open(ctx context.Context, kind string, port int, path string, last bool) (*flow, *http.Response) {
	f := l.dial(ctx, kind, port, l.target)
	if f == nil {
		return nil, nil
	}
	res := l.ask(f, path, last)
	if res == nil {
		return nil, nil
	}
	return f, res
}

// ask sends a request and reads the head of its response. After a failure it closes the flow
// and returns nil.
func (l *load) ask(f *flow, path string, last bool) *http.Response {
	f.Client.Host, f.Client.Timeout = "lab.example", time.Duration(l.answer.Load())
	res, err := f.Get(path, last)
	if err != nil {
		l.fail(f, stageOf(err), err)
		return nil
	}
	l.count(f.kind, tally{Requests: 1})
	l.landed(f, cmp.Or(res.Header.Get("X-Node"), res.Header.Get("X-Origin")))
	return res
}

// stageOf returns the stage at which an exchange has failed.
func stageOf(err error) string {
	if errors.Is(err, l4test.ErrDiffers) || errors.Is(err, l4test.ErrMoved) {
		return "wrong"
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "write" {
		return "request"
	}
	return "response"
}

func (l *load) landed(f *flow, node string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if f.node == "" {
		f.node = node
		if f.quic != nil {
			f.id = f.quic.Socket.ID()
		}
		l.tally.Nodes[node]++
		l.tally.Kinds[f.kind] = l.tally.Kinds[f.kind].plus(tally{Slowest: ms(time.Since(f.Opened).Milliseconds())})
	}
}

// finish reads the rest of a response, which has to contain the nonce of its request. After a
// truncated or wrong response it closes the flow and returns false.
func (l *load) finish(f *flow, res *http.Response) bool {
	body, err := io.ReadAll(res.Body)
	if err != nil {
		l.fail(f, "response", err)
		return false
	}
	if f.nonce != "" && !bytes.Contains(body, []byte(f.nonce)) {
		l.fail(f, "wrong", fmt.Errorf("the answer to %s is %.100q", f.nonce, body))
		return false
	}
	return true
}

// whoami returns a path with a new nonce.
func (f *flow) whoami() string {
	f.nonce = fmt.Sprintf("/whoami?n=%x", rand.Uint64())
	return f.nonce
}

func (l *load) fail(f *flow, stage string, err error) {
	failed := failure{
		Kind: f.kind, Stage: stage, Node: f.node, Opened: f.Opened, At: time.Now(), Error: err.Error(),
		Answers: f.Replies, Asked: f.Asked, Port: f.port(), ID: f.id,
		Reset: errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) ||
			errors.Is(err, syscall.ECONNREFUSED) || rig.IsReset(err),
	}
	t := tally{Failed: 1}
	if failed.Reset {
		t.Reset = 1
	}
	l.end(f, t)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.tally.Failures) < maxFailures {
		l.tally.Failures = append(l.tally.Failures, failed)
	}
}

// end closes a flow and adds to the counts.
func (l *load) end(f *flow, t tally) {
	l.count(f.kind, t)
	l.mu.Lock()
	delete(l.live, f)
	l.mu.Unlock()
	if f.Conn != nil {
		f.Close()
	}
	if f.quic != nil {
		f.quic.Close()
	}
}

// runShort opens a fixed number of connections per second.
func (l *load) runShort(ctx context.Context, perSecond int) {
	flows.Every(ctx, time.Second/time.Duration(perSecond), func(int) { l.one(context.WithoutCancel(ctx)) })
}

func (l *load) one(ctx context.Context) {
	if f, res := l.open(ctx, short, 0, "/whoami", true); f != nil && l.finish(f, res) {
		l.end(f, tally{Ended: 1})
	}
}

// runKeep keeps one connection busy, and opens another one when the proxy closes it.
func (l *load) runKeep(ctx context.Context) {
	for ctx.Err() == nil {
		f, res := l.open(ctx, keep, 0, "/whoami", false)
		for f != nil && l.finish(f, res) {
			if ctx.Err() != nil {
				l.end(f, tally{Ended: 1})
				return
			}
			if res.Close {
				l.end(f, tally{Moved: 1})
				break
			}
			if !l.idle(f) {
				break
			}
			res = l.ask(f, f.whoami(), false)
			if res == nil {
				break
			}
		}
		if f == nil {
			rig.Sleep(ctx, think) // a refusal must not cause a flood of connections
		}
	}
}

// idle waits for the think time. If the proxy closes meanwhile, it closes the flow and returns
// false.
func (l *load) idle(f *flow) bool {
	switch err := f.Idle(think/2 + rand.N(think)); {
	case err == nil:
		return true
	case errors.Is(err, io.EOF):
		l.end(f, tally{Moved: 1})
	default:
		l.fail(f, "idle", err)
	}
	return false
}

// runStream reads an endless response, and requests another one after a failure.
func (l *load) runStream(ctx context.Context) {
	for ctx.Err() == nil {
		f, res := l.open(ctx, stream, 0, "/stream", false)
		if f != nil {
			l.follow(ctx, f, res)
		} else {
			rig.Sleep(ctx, think)
		}
	}
}

func (l *load) follow(ctx context.Context, f *flow, res *http.Response) {
	lines := bufio.NewReader(res.Body)
	for ctx.Err() == nil {
		f.SetReadDeadline(time.Now().Add(time.Duration(l.answer.Load())))
		if _, err := lines.ReadSlice('\n'); err != nil {
			l.fail(f, "stream", err) // io.EOF as well, because the response is endless
			return
		}
	}
	l.end(f, tally{Ended: 1})
}

// hold opens connections from the given ports (0: any port), a bounded number at once, and
// keeps them open.
func (l *load) hold(ctx context.Context, ports []int, atOnce int) {
	var openers sync.WaitGroup
	room := make(chan struct{}, max(atOnce, 1))
	for _, port := range ports {
		room <- struct{}{}
		openers.Go(func() {
			if f, res := l.open(ctx, held, port, "/whoami", false); f != nil && l.finish(f, res) {
				l.mu.Lock()
				l.held = append(l.held, f)
				l.mu.Unlock()
			}
			<-room
		})
	}
	openers.Wait()
}

// rest makes one short connection from each port. The proxy closes it, so that it stays there
// in TIME_WAIT. The result has the node of each port.
func (l *load) rest(ctx context.Context, ports []int) []liveFlow {
	list := []liveFlow{}
	for _, port := range ports {
		f, res := l.open(ctx, short, port, "/whoami", true)
		if f == nil || !l.finish(f, res) {
			continue
		}
		f.Idle(f.Client.Timeout) // until the proxy has closed
		list = append(list, liveFlow{short, port, f.node, ""})
		l.end(f, tally{Ended: 1})
	}
	return list
}

// again sends one more request on every held connection.
func (l *load) again(atOnce int) {
	l.mu.Lock()
	all := l.held
	l.held = nil
	l.mu.Unlock()
	var askers sync.WaitGroup
	room := make(chan struct{}, max(atOnce, 1))
	for _, f := range all {
		room <- struct{}{}
		askers.Go(func() {
			defer func() { <-room }()
			res := l.ask(f, "/whoami", false)
			if res == nil || !l.finish(f, res) {
				return
			}
			if res.Close {
				l.end(f, tally{Moved: 1})
				return
			}
			l.mu.Lock()
			l.held = append(l.held, f)
			l.mu.Unlock()
		})
	}
	askers.Wait()
}

// release closes the held connections.
func (l *load) release() {
	l.mu.Lock()
	all := l.held
	l.held = nil
	l.mu.Unlock()
	for _, f := range all {
		l.end(f, tally{Ended: 1})
	}
}

// flows lists the open connections.
func (l *load) flows() []liveFlow {
	l.mu.Lock()
	defer l.mu.Unlock()
	list := []liveFlow{}
	for f := range l.live {
		list = append(list, liveFlow{f.kind, f.port(), f.node, f.id})
	}
	return list
}
