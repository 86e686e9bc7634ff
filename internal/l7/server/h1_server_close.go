package server

import (
	"errors"
	"io"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
	"github.com/cirque-lb/lb/l7"
)

// A ServerH1 can close at once (closeNow), after its output (finish), or after it has
// discarded the rest of the client's input (startLinger).

// startLinger sends FIN and then discards what the client still sends.
func (s *ServerH1) startLinger() {
	s.state, s.lingerRounds = serverLinger, 0
	s.lingerBudget = s.thread.newLingerBudget()
	s.releasePipeline()
	s.pipelineFull = false
	s.Transport.Resume()
	s.Transport.CloseWrite()
	s.thread.Loop.Stop(&s.timer)
	s.thread.Loop.Set(&s.timer, s.thread.Server.Timeouts.Linger, s)
}

// outwaitsKernel reports whether the socket has to stay open for the output that the kernel holds. After a close, the
// kernel waits only a few minutes for a client that does not read, which may be less than the configured timeout.
func (s *ServerH1) outwaitsKernel() bool {
	return s.WriteTimeout().After > loop.DefaultWriteTimeout.After && s.Transport.Unacked() > s.Transport.Buffered()
}

// dropInput counts n discarded bytes.
func (s *ServerH1) dropInput(n int) {
	s.lingerRounds = 0
	if s.lingerBudget.spend(s.thread, s.client, n) {
		s.closeNow()
		return
	}
	s.thread.Loop.Set(&s.timer, s.thread.Server.Timeouts.Linger, s)
}

// discardDuringResponse counts n bytes that were discarded so that a client which reads only after its upload gets to read
// a long response. When the budget ends, reading pauses until startLinger, and the client can still read the response.
func (s *ServerH1) discardDuringResponse(n int) {
	if s.lingerBudget == nil {
		s.lingerBudget = s.thread.newLingerBudget()
	}
	if s.lingerBudget.spend(s.thread, s.client, n) {
		s.pipelineFull = true
		s.Transport.Pause()
	}
}

func (s *ServerH1) releasePipeline() {
	if s.pipeline != nil {
		s.thread.Loop.Recycle((*s.pipeline)[:0])
		s.pipeline = nil
	}
}

// finish closes the connection after everything is written.
func (s *ServerH1) finish() {
	if s.markClosed() {
		s.Transport.Finish()
	}
}

// closeNow closes the connection and drops what is not written.
func (s *ServerH1) closeNow() {
	if s.markClosed() {
		s.Transport.Close()
	}
}

// Reset closes the connection with an RST, or over TLS without close_notify, so that the
// client sees an error.
func (s *ServerH1) Reset() {
	if s.Transport == &s.conn {
		s.conn.ResetOnClose()
	}
	s.closeNow()
}

// markClosed updates the counters and lists of open connections. It reports false if the connection was already marked
// as closed.
func (s *ServerH1) markClosed() bool {
	if s.state == serverClosed {
		return false
	}
	s.state = serverClosed
	s.unregister()
	s.client.closed()
	return true
}

// unregister removes the connection from the list of its thread.
func (s *ServerH1) unregister() {
	s.thread.CloseBound(&s.owner)
	s.releasePipeline()
	s.thread.Loop.Stop(&s.timer)
	if s.Req != nil {
		s.thread.requestStates.Put(s.Req)
		s.Req = nil
	}
	s.thread.Clients.remove(s)
}

// Ended implements loop.User. io.EOF stands for the client's FIN (close_notify over TLS), after which the client may
// still read. Any other error means that the client is gone. Such an error can also follow an io.EOF, when the client
// resets the connection or a write fails.
func (s *ServerH1) Ended(err error) {
	if err == io.EOF || err == tlsconn.ErrTruncated && s.state == serverResponse && s.servesHalfClosed() {
		s.finReceived = true
		s.handleFIN()
		return
	}
	if s.Req == nil || s.Req.exchange == nil {
		s.closeNow()
		return
	}
	s.unwritable = true
	s.Req.exchange.ClientGone(err)
}

// handleFIN reacts to the client's FIN. The client may have pipelined requests before the FIN. Normally, handleFIN does
// nothing until those have all been read. With "half_close: abort", or behind a queued request, they are dropped instead.
func (s *ServerH1) handleFIN() {
	if !s.finReceived || s.consuming || s.state == serverClosed {
		return
	}
	s.abandonBody()
	isQueued := s.Req != nil && s.Req.exchange != nil && s.Req.exchange.IsQueued()
	if s.pipeline != nil && !isQueued && (s.state != serverResponse || s.servesHalfClosed()) {
		return
	}
	switch {
	case s.Req == nil || s.Req.exchange == nil: // no request, or an incomplete head
		s.finish()
	case s.state == serverTunnel:
		s.finReceived = false
		s.Req.exchange.RequestBody(nil, true)
	case s.state == serverBody || isQueued || !s.servesHalfClosed():
		s.truncated = true // abandon this request, but still flush earlier responses before closing
		s.Req.exchange.ClientGone(io.EOF)
	default:
		s.Transport.Probe()
	}
}

// WriteHeld is called when a write begins to wait for a restarting backend. A FIN that came earlier ends the write, as a
// later one would.
func (s *ServerH1) WriteHeld() {
	if s.finReceived {
		s.thread.Loop.Post(s.handleFIN)
	}
}

// servesHalfClosed reports whether a client that sends FIN after its request still gets the response. Such a client may
// be waiting for the response, or it may have left. The proxy cannot tell until it sends something, so the listener's
// half_close setting decides.
//
// The setting is ignored in two cases. A response that the proxy generates itself is sent, because there is no backend
// work to cancel. A request that is still queued for a backend is dropped by handleFIN, because most such clients have
// given up.
func (s *ServerH1) servesHalfClosed() bool {
	if s.Req != nil && s.Req.exchange != nil && s.Req.exchange.HasUnsentBody() {
		return true
	}
	l := s.thread.Engine.View.Load().Listeners[s.client.Listener]
	return l == nil || l.Config.HalfClose != config.HalfCloseAbort
}

// Expired implements loop.Expirer for the head, idle and linger timeouts. While an exchange is running, only the
// exchange's timer applies.
func (s *ServerH1) Expired(*loop.Timer) {
	switch {
	case s.Req != nil && s.Req.exchange != nil:
	case s.state == serverHead && !s.thread.Draining && s.thread.ExcusesSilence():
		s.thread.Loop.Set(&s.timer, s.thread.headTimeout(s.client), s)
	case s.state == serverHead && s.Req != nil && s.Req.headTimed:
		s.reject(&l7.Error{Status: 408, Source: l7.FromClient, Reason: lb.ClientTimeout, Err: errHeadTimeout})
	case s.Transport.Buffered() > 0: // the client is still reading; the loop closes the connection if the client is too slow
		s.thread.Loop.Set(&s.timer, s.thread.Server.Timeouts.Linger, s)
	case (s.state == serverLinger || s.outwaitsKernel()) && s.thread.keepLingering(s.Transport, s, &s.lingerRounds):
		s.thread.Loop.Set(&s.timer, s.thread.Server.Timeouts.Linger, s)
	case s.state == serverHead && s.Transport.HasInput(): // the request arrived in time, but is still unread
		s.thread.Loop.Set(&s.timer, loop.Tick, s)
	default:
		s.closeNow()
	}
}

var errHeadTimeout = errors.New("lbd stopped waiting for the rest of a head or frame (head_timeout)")

// ForceClose implements ClientConn: it ends the current exchange and the connection.
func (s *ServerH1) ForceClose() {
	if req := s.Req; req != nil && req.exchange != nil {
		s.unwritable = true
		req.exchange.ForceClose()
		return
	}
	s.closeNow()
}

// isOtherProtocol reports whether e means that the client's input was not HTTP at all.
func isOtherProtocol(e *l7.Error) bool {
	codec, ok := e.Err.(*h1.Error)
	return ok && codec.Kind == h1.NotHTTP
}
