package handover

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/l7"
)

// These bound the numbers in a Group. They are far above any real value, but low enough to rule out overflow.
const (
	maxDuration = 50 * 365 * 24 * time.Hour
	maxCount    = 1 << 60
	maxAttempts = 1 << 20
)

// Check returns an error if the state in g is inconsistent. It does not compare g with the configuration. The error
// never contains a secret, such as a TLS key.
func (g *Group) Check() error {
	if len(g.Clients) == 0 {
		return errors.New("a group has no client")
	}
	for _, s := range g.Sockets() {
		if s.TLS != nil {
			if err := s.TLS.Check(); err != nil {
				return err
			}
		}
	}
	for i := range g.Clients {
		if err := g.Clients[i].check(); err != nil {
			return fmt.Errorf("client %d: %w", i, err)
		}
	}
	for i := range g.Backends {
		if err := g.Backends[i].check(); err != nil {
			return fmt.Errorf("backend connection %d: %w", i, err)
		}
	}
	return g.checkLinks()
}

func (c *Client) check() error {
	switch {
	case count(c.H1 != nil, c.H2 != nil, c.Relay != nil) != 1:
		return errors.New("it needs exactly one protocol")
	case c.H2 != nil:
		return cmp.Or(checkH2(c.H2.Conn, false), durations(c.H2.IdleFor))
	case c.Relay != nil:
		r := c.Relay
		return cmp.Or(durations(r.IdleTimeout, r.IdleLeft, r.Age), counts(r.BytesIn, r.BytesOut))
	case c.H1.Current == nil:
		return durations(c.H1.IdleLeft)
	}
	r := c.H1.Current
	return cmp.Or(r.Body.Check(), durations(c.H1.IdleLeft), counts(r.BodyLeft),
		must(count(r.Chunked, r.HasLength, r.UntilClose, r.NoBody) <= 1, "the response has two framings"))
}

func (b *Backend) check() error {
	switch {
	case count(b.H1 != nil, b.H2 != nil) != 1:
		return errors.New("it needs exactly one protocol")
	case b.Written > maxCount:
		return errRange
	case b.H2 != nil:
		return cmp.Or(checkH2(b.H2.Conn, true), durations(b.H2.SilentFor, b.H2.PingAge), counts(int64(b.H2.Pings), int64(b.H2.PingOpened)))
	case len(b.H1.Method) == 0:
		return errors.New("it has no request")
	case b.H1.Body != nil:
		return b.H1.Body.Check()
	}
	return nil
}

func checkH2(s *h2.State, isClient bool) error {
	if s == nil || s.Client != isClient {
		return errors.New("its HTTP/2 state is missing, or that of the other side")
	}
	return s.Check()
}

// end identifies the client's or the backend's side of an exchange: an HTTP/1 connection, or an HTTP/2 stream.
type end struct {
	connection int
	stream     uint32
}

// checkLinks validates each exchange. It also checks that every request in progress, on a client connection or a
// backend connection, belongs to exactly one exchange.
func (g *Group) checkLinks() error {
	// These maps list the connections and streams that may carry an exchange. Those that must carry one map to true.
	clients, backends := map[end]bool{}, map[end]bool{}
	for i, c := range g.Clients {
		if c.H1 != nil && c.H1.Current != nil {
			clients[end{i, 0}] = true
		} else if c.H2 != nil {
			addStreams(clients, i, c.H2.Conn, false)
		}
	}
	for i, b := range g.Backends {
		if b.H1 != nil {
			backends[end{i, 0}] = true
		} else {
			addStreams(backends, i, b.H2.Conn, true)
			if len(b.H2.Conn.Streams) == 0 {
				return fmt.Errorf("backend connection %d has no request", i)
			}
		}
	}
	for i := range g.Exchanges {
		x := &g.Exchanges[i]
		if !take(clients, end{x.Client, x.Stream}) || !take(backends, end{x.Connection, x.BackendStream}) {
			return fmt.Errorf("exchange %d: its client or backend is missing, or carries another one", i)
		}
		if err := cmp.Or(x.check(), x.checkSides(&g.Clients[x.Client], &g.Backends[x.Connection])); err != nil {
			return fmt.Errorf("exchange %d: %w", i, err)
		}
	}
	for _, ends := range []map[end]bool{clients, backends} {
		for _, needsExchange := range ends {
			if needsExchange {
				return errors.New("a request in progress has no exchange")
			}
		}
	}
	return nil
}

func addStreams(to map[end]bool, connection int, s *h2.State, needExchanges bool) {
	for i := range s.Streams {
		to[end{connection, s.Streams[i].ID}] = needExchanges
	}
}

func take(from map[end]bool, e end) bool {
	_, ok := from[e]
	delete(from, e)
	return ok
}

func (x *Exchange) check() error {
	req, res, a, t, limit := &x.Request, x.Response, &x.Attempt, &x.Times, &x.Timeout
	switch {
	case len(req.Method) == 0 || len(req.Target) == 0:
		return errors.New("the request has no method or no target")
	case !slices.Contains([]l7.Version{l7.HTTP10, l7.HTTP11, l7.HTTP20}, req.Version) || (req.Version == l7.HTTP20) != (x.Stream != 0):
		return errors.New("the request has another version than its connection")
	case a.Number < 1 || a.Number > maxAttempts || a.Unprocessed < 0 || a.Unprocessed > maxAttempts || a.Offset > maxCount:
		return errRange
	case res == nil:
	case res.Status < 200 && res.Status != 101 || res.Status > 999:
		return errors.New("the response has no final status")
	case res.Complete && (!x.IsTunnel() || req.Complete):
		return errors.New("it has ended")
	}
	return cmp.Or(counts(x.BytesIn, x.BytesOut, req.Length+1, req.MaxBody, int64(a.InterimBytes)),
		durations(t.Age, t.Dispatched, t.Attempted, t.Sent, t.Responded.Abs(), t.Wait, t.Extra, t.Deadline),
		durations(limit.Request, limit.Attempt, limit.Idle, limit.Tunnel, limit.Total))
}

// checkSides checks that x and its HTTP/1 connections agree on how far the request and the response have got.
func (x *Exchange) checkSides(c *Client, b *Backend) error {
	hasBody := x.Response != nil && !x.IsTunnel()
	if b.H1 != nil && (b.H1.Body != nil) != hasBody {
		return errors.New("its backend is in another part of the response")
	}
	if c.H1 != nil {
		r := c.H1.Current
		return must(hasBody == (count(r.Chunked, r.HasLength, r.UntilClose, r.NoBody) == 1),
			"its client is in another part of the response")
	}
	return nil
}

var errRange = errors.New("a number is out of range")

func must(ok bool, fault string) error {
	if !ok {
		return errors.New(fault)
	}
	return nil
}

func count(all ...bool) (n int) {
	for _, is := range all {
		if is {
			n++
		}
	}
	return n
}

func counts(all ...int64) error {
	if slices.ContainsFunc(all, func(n int64) bool { return n < 0 || n > maxCount }) {
		return errRange
	}
	return nil
}

func durations(all ...time.Duration) error {
	if slices.ContainsFunc(all, func(d time.Duration) bool { return d < 0 || d > maxDuration }) {
		return errRange
	}
	return nil
}
