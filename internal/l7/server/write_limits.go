package server

import (
	"cmp"
	"time"
	"weak"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// This file implements loop.WriteLimits and engine.StalledClient. Output outlives its exchange, so connections and
// streams copy the exchange's timeout when its response begins.

func (s *ServerH1) setWriteTimeout(t loop.Timeout) {
	s.writeTimeoutMs = uint32(t.After.Milliseconds())
}

func (s *ServerH1) WriteTimeout() loop.Timeout {
	last := loop.DefaultWriteTimeout
	last.After = cmp.Or(time.Duration(s.writeTimeoutMs)*time.Millisecond, last.After)
	if s.Req != nil && s.Req.exchange != nil {
		return s.Req.exchange.WriteTimeout().Longer(last) // the client may still be reading the previous response
	}
	return last
}

func (st *StreamH2) setWriteTimeout(t loop.Timeout) {
	st.writeTimeout, st.Conn.writeTimeout = t, st.Conn.writeTimeout.Longer(t)
}

func (c *ServerH2) WriteTimeout() loop.Timeout {
	return c.writeTimeout.Longer(loop.DefaultWriteTimeout)
}
func (st *streamRequest) WriteTimeout() loop.Timeout { return st.writeTimeout }

func (e *tcpEnd) WriteTimeout() loop.Timeout {
	return loop.Timeout{Key: "idle_timeout", After: e.proxy.idleTimeout}
}

// adoptedWriteTimeout returns the timeout for output that was handed over after its exchange had ended. Its route is
// unknown, so it gets the longest timeout.idle in the configuration.
func (t *Thread) adoptedWriteTimeout() loop.Timeout {
	if c := t.Engine.View.Load().Config; t.longestIdleOf.Value() != c {
		t.longestIdle, t.longestIdleOf = loop.DefaultWriteTimeout, weak.Make(c)
		for i := range c.Routes {
			t.longestIdle.After = max(t.longestIdle.After, c.Routes[i].Timeout.Idle)
		}
		for i := range c.Listeners {
			t.longestIdle.After = max(t.longestIdle.After, c.Listeners[i].Timeout.Idle)
		}
	}
	return t.longestIdle
}

func (s *ServerH1) Stalled() time.Duration       { return s.Transport.Stalled() }
func (st *streamRequest) Stalled() time.Duration { return st.progress.Paused() }
func (p *tcpProxy) Stalled() time.Duration       { return p.clientEnd.transport.Stalled() }

func (s *ServerH1) Shortage() *loop.Shortage  { return s.thread.shortageFor(s.client) }
func (c *ServerH2) Shortage() *loop.Shortage  { return c.thread.shortageFor(c.client) }
func (st *StreamH2) Shortage() *loop.Shortage { return st.Conn.Shortage() }
func (st *streamH3) Shortage() *loop.Shortage { return st.conn.thread.shortageFor(st.conn.client) }
func (e *tcpEnd) Shortage() *loop.Shortage    { return e.proxy.thread.shortageFor(e.proxy.client) }

// shortageFor returns the limit because of which new clients of c's listener may soon be rejected, or nil.
func (t *Thread) shortageFor(c *Client) *loop.Shortage {
	srv, v := t.Server, t.Engine.View.Load()
	switch l := v.Listeners[c.Listener]; {
	case isNear(srv.Limits.Count(c.total), v.Config.Limits.Connections):
		return &loop.Shortage{Reason: lb.ConnectionLimit, Limit: "limits.connections"}
	case l != nil && isNear(srv.Limits.Count(c.ofListener), l.Config.Connections):
		return &loop.Shortage{Reason: lb.ConnectionLimit, Limit: "listeners." + c.Listener + ".connections"}
	case t.Engine.DownloadShortage != nil:
		if short := t.Engine.DownloadShortage(c.addr); short != nil {
			return short
		}
	}
	return t.Shortage()
}

// isNear reports whether 7/8 of a limit are used. A limit of 0 means none.
func isNear(used, limit int) bool { return limit > 0 && used >= limit-limit/8 }

// minCredit exceeds what the replies to a few PINGs amount to.
const minCredit = 1 << 10

// checkReader returns the reason to end a stream whose output waits, or nil. The stream has sent total bytes. Since the
// last check it has sent `sent` bytes, and earned a credit for other output of its connection.
//
// Credit alone counts only once it satisfies the minimum rate. Otherwise a little traffic beside a paused stream would
// make its client look slow.
func (st *streamRequest) checkReader(l *loop.Loop, total, sent, credit int64, limits loop.WriteLimits) error {
	st.newCredit += credit
	if sent > 0 || st.newCredit >= max(minCredit, l.MinBytes(loop.RateWindow)) {
		st.credit, st.newCredit = st.credit+st.newCredit, 0
	}
	return st.progress.CheckClient(l, total+st.credit, limits)
}
