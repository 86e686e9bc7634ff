package server

import (
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// This file implements engine.Downstream for ServerH1.

func (s *ServerH1) SendInterim(status int, h l7.Header) {
	s.thread.Scratch = h1.AppendResponse(s.thread.Scratch[:0], status, "", h, h1.EncodeOptions{Length: -1})
	s.Transport.Write(s.thread.Scratch)
}

func (s *ServerH1) SendHead(res *l7.Response, end bool) {
	req := s.Req
	s.setWriteTimeout(req.exchange.WriteTimeout())
	out := h1.EncodeOptions{Length: -1, Upgrade: res.Upgrade, Parsed: req.exchange.CheckedResponse(res)}
	if res.Status != 101 {
		s.chooseFraming(&out, res, end)
		out.Close = s.decideClose(res)
		out.KeepAlive = !out.Close && req.request.Version == l7.HTTP10
	} else {
		s.startTunnel()
	}
	header := res.Header
	if res.Status >= 200 && !header.Has("date") {
		header = append(header, l7.Field{Name: "Date", Value: s.thread.DateText()})
	}
	if text := s.thread.Server.alternatives.missing(s.client.Listener, res.Header); text != "" && res.Status >= 200 {
		header = append(header, l7.Field{Name: "Alt-Svc", Value: text})
	}
	head := h1.AppendResponse(s.thread.Scratch[:0], res.Status, "", header, out)
	s.thread.Scratch = head
	s.Transport.Write(head)
}

// chooseFraming selects how the client finds the end of the response body (RFC 9112,
// section 6.3).
func (s *ServerH1) chooseFraming(out *h1.EncodeOptions, res *l7.Response, end bool) {
	req := s.Req
	req.noBody = req.request.Method == "HEAD" || res.Status == 304 || res.Status == 204
	switch {
	case req.noBody:
		out.Length = res.Length
	case end:
		out.Framing, out.Length = h1.Length, 0
	case res.Length >= 0:
		out.Framing, out.Length = h1.Length, res.Length
	case req.request.Version == l7.HTTP10:
		out.Framing = h1.UntilClose
		s.closeAfterResponse = true
	default:
		out.Framing = h1.Chunked
	}
	req.framing, req.bodyLeft = out.Framing, out.Length
}

// decideClose reports whether the connection closes after this response. It closes if the client or the proxy wants to
// close it, or if the rest of the request will not be read. A drain first lets a multi-step authentication complete.
func (s *ServerH1) decideClose(res *l7.Response) bool {
	last := s.finReceived && s.pipeline == nil && !s.consuming
	signsIn := s.owner.HasBound && httpfield.ContinuesAuthentication(res.Status, res.Header)
	if last || s.state == serverBody || s.thread.mustClose(s.client) && !signsIn {
		s.closeAfterResponse = true
	}
	return s.closeAfterResponse
}

func (s *ServerH1) SendBody(p []byte, end bool) {
	req := s.Req
	switch {
	case s.state == serverTunnel:
		s.Transport.Write(p)
		if end {
			s.Transport.CloseWrite()
		}
	case req.noBody:
	case req.framing == h1.Chunked:
		s.thread.WriteChunk(s.Transport, p)
		if end {
			s.Transport.Write(engine.LastChunk)
		}
	case req.framing == h1.Length:
		s.sendLength(p, end)
	default:
		s.Transport.Write(p)
	}
}

// sendLength sends part of a body with Content-Length. If the backend sends more or less
// than it announced, the connection closes, so that the response does not look complete.
func (s *ServerH1) sendLength(p []byte, end bool) {
	req := s.Req
	if int64(len(p)) > req.bodyLeft {
		p = p[:req.bodyLeft]
		s.closeAfterResponse = true
	}
	req.bodyLeft -= int64(len(p))
	s.Transport.Write(p)
	if end && req.bodyLeft > 0 {
		s.truncated = true
	}
}

func (s *ServerH1) SendTrailers(h l7.Header) {
	if req := s.Req; req.framing == h1.Chunked && !req.noBody {
		s.thread.Scratch = h1.AppendLastChunk(s.thread.Scratch[:0], h)
		s.Transport.Write(s.thread.Scratch)
	}
}

func (s *ServerH1) PauseBody() {
	s.bodyPaused = true
	s.Transport.Pause()
}

func (s *ServerH1) ResumeBody() {
	s.bodyPaused = false
	s.resumeReading()
}

// Buffered implements engine.Downstream. As soon as the kernel accepts no more bytes, Buffered reports more than
// engine.HighWater, so that the exchange pauses the backend. Without the pause, everything read from the backend would
// have to be buffered.
func (s *ServerH1) Buffered() int {
	n := s.Transport.Buffered()
	if n > 0 && s.Transport.Blocked() {
		n += engine.HighWater
	}
	return n
}

func (s *ServerH1) Room() int { return s.Transport.Room() }

func (s *ServerH1) ServedBefore() bool { return s.RequestCount > 1 }

// CountAsReset does nothing, because each cancelled HTTP/1 request already costs the client a connection.
func (s *ServerH1) CountAsReset() {}

// Abort implements engine.Downstream.
func (s *ServerH1) Abort(*l7.Error) { s.truncated = true }

func (s *ServerH1) RefuseStream() bool { return false }

func (s *ServerH1) RequireHTTP1() bool { return false }

func (s *ServerH1) CanSendFile(n int) bool {
	return s.Transport == &s.conn && !s.Req.noBody && s.Req.framing == h1.Length && s.Req.bodyLeft >= int64(n)
}

func (s *ServerH1) SendFile(fd int, offset int64, n int) (sent int, blocked bool) {
	sent = s.conn.SendFile(fd, offset, n)
	s.Req.bodyLeft -= int64(sent)
	return sent, s.conn.Blocked()
}
