package l7

import "github.com/cirque-lb/lb/l7/h1"

// This file implements downstream for serverH1.

func (s *serverH1) sendInterim(status int, h Header) {
	s.thread.scratch = h1.AppendResponse(s.thread.scratch[:0], status, "", h, h1.EncodeOptions{Length: -1})
	s.transport.Write(s.thread.scratch)
}

func (s *serverH1) sendHead(res *Response, end bool) {
	req := s.req
	out := h1.EncodeOptions{Length: -1, Upgrade: res.Upgrade, Parsed: req.x.checkedResponse(res)}
	if res.Status != 101 {
		s.chooseFraming(&out, res, end)
		out.Close = s.decideClose(res)
		out.KeepAlive = !out.Close && req.request.Version == HTTP10
	} else {
		s.startTunnel()
	}
	header := res.Header
	if res.Status >= 200 && !header.Has("date") {
		header = append(header, Field{Name: "Date", Value: s.thread.dateText()})
	}
	if text := s.thread.server.alternatives.missing(s.client.listener, res.Header); text != "" && res.Status >= 200 {
		header = append(header, Field{Name: "Alt-Svc", Value: text})
	}
	head := h1.AppendResponse(s.thread.scratch[:0], res.Status, "", header, out)
	s.thread.scratch = head
	s.transport.Write(head)
}

// chooseFraming selects how the client finds the end of the response body (RFC 9112,
// section 6.3).
func (s *serverH1) chooseFraming(out *h1.EncodeOptions, res *Response, end bool) {
	req := s.req
	req.noBody = req.request.Method == "HEAD" || res.Status == 304 || res.Status == 204
	switch {
	case req.noBody:
		out.Length = res.Length
	case end:
		out.Framing, out.Length = h1.Length, 0
	case res.Length >= 0:
		out.Framing, out.Length = h1.Length, res.Length
	case req.request.Version == HTTP10:
		out.Framing = h1.UntilClose
		s.closeAfterResponse = true
	default:
		out.Framing = h1.Chunked
	}
	req.framing, req.bodyLeft = out.Framing, out.Length
}

// decideClose reports whether the connection closes after this response: because the client
// or the proxy wants that, or because the rest of the request will not be read. A drain lets
// a sign-in complete first.
func (s *serverH1) decideClose(res *Response) bool {
	last := s.finReceived && s.pipeline == nil && !s.consuming
	signsIn := s.owner.hasBound && continuesSignIn(res.Status, res.Header)
	if last || s.state == serverBody || s.thread.mustClose(s.client) && !s.willHandOver() && !signsIn {
		s.closeAfterResponse = true
	}
	return s.closeAfterResponse
}

// willHandOver reports whether an upgrade hands the connection over after this response.
func (s *serverH1) willHandOver() bool {
	return s.thread.handOver != nil && !s.pinned() && !s.thread.engine.view.Load().draining
}

func (s *serverH1) sendBody(p []byte, end bool) {
	req := s.req
	switch {
	case s.state == serverTunnel:
		s.transport.Write(p)
		if end {
			s.transport.CloseWrite()
		}
	case req.noBody:
	case req.framing == h1.Chunked:
		s.thread.writeChunk(s.transport, p)
		if end {
			s.transport.Write(lastChunk)
		}
	case req.framing == h1.Length:
		s.sendLength(p, end)
	default:
		s.transport.Write(p)
	}
}

// sendLength sends part of a body with Content-Length. If the backend sends more or less
// than it announced, the connection closes, so that the response does not look complete.
func (s *serverH1) sendLength(p []byte, end bool) {
	req := s.req
	if int64(len(p)) > req.bodyLeft {
		p = p[:req.bodyLeft]
		s.closeAfterResponse = true
	}
	req.bodyLeft -= int64(len(p))
	s.transport.Write(p)
	if end && req.bodyLeft > 0 {
		s.truncated = true
	}
}

func (s *serverH1) sendTrailers(h Header) {
	if req := s.req; req.framing == h1.Chunked && !req.noBody {
		s.thread.scratch = h1.AppendLastChunk(s.thread.scratch[:0], h)
		s.transport.Write(s.thread.scratch)
	}
}

func (s *serverH1) pauseBody() {
	s.bodyPaused = true
	s.transport.Pause()
}

func (s *serverH1) resumeBody() {
	s.bodyPaused = false
	s.resumeReading()
}

// buffered implements downstream. It counts a client as full as soon as the kernel accepts
// no more bytes, because the proxy would have to buffer everything that it reads from the
// backend.
func (s *serverH1) buffered() int {
	n := s.transport.Buffered()
	if n > 0 && s.transport.Blocked() {
		n += highWater
	}
	return n
}

func (s *serverH1) room() int { return s.transport.Room() }

func (s *serverH1) servedBefore() bool { return s.requestCount > 1 }

// countAsReset does nothing: each cancelled HTTP/1 request costs the client a connection.
func (s *serverH1) countAsReset() {}

// abort implements downstream.
func (s *serverH1) abort(*Error) { s.truncated = true }

func (s *serverH1) refuseStream() bool { return false }

func (s *serverH1) requireHTTP1() bool { return false }

func (s *serverH1) canSendFile(n int) bool {
	return s.transport == &s.conn && !s.req.noBody && s.req.framing == h1.Length && s.req.bodyLeft >= int64(n)
}

func (s *serverH1) sendFile(fd int, offset int64, n int) (sent int, blocked bool) {
	sent = s.conn.SendFile(fd, offset, n)
	s.req.bodyLeft -= int64(sent)
	return sent, s.conn.Blocked()
}
