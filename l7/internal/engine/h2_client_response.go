package engine

import (
	"errors"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/h2"
	"github.com/cirque-lb/lb/l7/internal/httpfield"
	"github.com/cirque-lb/lb/l7/internal/httpmsg"
)

// This file implements h2.Handler for clientH2: it passes responses to their exchanges.

// Head implements h2.Handler.
func (c *clientH2) Head(s *h2.Stream, h *h2.Head, end bool) {
	r := s.Owner.(*RequestH2)
	c.pings.Refill()
	if r.x == nil {
		return
	}
	if h.TooLarge {
		r.rejectResponse(errors.New("response headers exceed the limit"))
		return
	}
	res := &r.x.responseH2
	header := res.Header[:0]
	for _, f := range h.Fields {
		if f.Name != "content-length" {
			header = append(header, l7.Field(f))
		}
	}
	if h.Status < 200 {
		if r.interimBytes += httpfield.Size(header); r.interimBytes > maxInterimBytes {
			r.rejectResponse(errInterim)
			return
		}
		r.x.UpstreamInterim(h.Status, header)
		res.Header = header
		return
	}
	r.headReceived = true
	if c.Solo {
		c.endpoint.longestAccepted.Accepted(httpmsg.HeadWeight(&r.x.UpstreamRequest), c.thread.Loop.Now())
	}
	*res = l7.Response{Status: h.Status, Version: l7.HTTP20, Header: header, Length: h.Length}
	if r.tunnel == httpmsg.TunnelRequested && h.Status < 300 {
		r.openTunnel()
		serial := r.serial
		r.x.UpstreamHead(res, false)
		if end && r.serial == serial && r.x != nil {
			r.x.UpstreamBody(nil, true)
		}
		return
	}
	if !end {
		r.x.UpstreamHead(res, false)
		return
	}
	r.finishResponse(func(x *Exchange) { x.UpstreamHead(res, true) })
}

// Data implements h2.Handler.
func (c *clientH2) Data(s *h2.Stream, p []byte, end bool) {
	r := s.Owner.(*RequestH2)
	c.pings.Refill()
	switch {
	case r.x == nil:
	case r.tunnel == httpmsg.TunnelOpen:
		r.x.UpstreamBody(p, end) // of this direction only
	case end:
		r.finishResponse(func(x *Exchange) { x.UpstreamBody(p, true) })
	default:
		r.x.UpstreamBody(p, false)
	}
}

// Trailers implements h2.Handler.
func (c *clientH2) Trailers(s *h2.Stream, fields []h2.Field) {
	r := s.Owner.(*RequestH2)
	if r.x == nil {
		return
	}
	h := make(l7.Header, len(fields))
	for i, f := range fields {
		h[i] = l7.Field(f)
	}
	r.finishResponse(func(x *Exchange) { x.UpstreamTrailers(h) })
}

// StreamWritable implements h2.Handler.
func (c *clientH2) StreamWritable(s *h2.Stream) {
	if r := s.Owner.(*RequestH2); r.x != nil {
		r.x.upstreamWritable()
	}
}

// Closed implements h2.Handler.
func (c *clientH2) Closed(s *h2.Stream, err error) {
	r := s.Owner.(*RequestH2)
	r.unlink()
	if x := r.detach(); x != nil {
		e := r.closeError(err)
		closedIdle := e.Failure == l7.FailedNoResponse && !e.Sent // the backend had read no byte of the request
		if !r.headReceived && !closedIdle && closedByFault(err) {
			c.isolate(x, e)
		}
		x.UpstreamFailed(e)
	}
	r.recycle()
}

// Refused implements h2.Handler. Only servers get it.
func (c *clientH2) Refused(uint32, *h2.Head, *h2.StreamError) {}
