package server

import (
	"math"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// SpliceTarget and Spliced implement the splicer interface in package loop.
func (s *ServerH1) SpliceTarget() (loop.Transport, int64) {
	if s.pipeline != nil || s.state != serverBody && s.state != serverTunnel {
		return nil, 0
	}
	to, limit := s.Req.exchange.RequestTarget()
	if s.state == serverBody {
		limit = min(limit, s.Req.body.Skippable())
	}
	return to, limit
}

func (s *ServerH1) Spliced(n int) {
	req := s.Req
	if s.state == serverBody {
		req.body.Skip(n)
		if req.body.Done() {
			s.state = serverResponse
		}
	}
	req.exchange.RequestSpliced(n, s.state == serverResponse)
}

// ResponseTarget and ResponseSpliced implement the spliceDownstream interface in package engine.
func (s *ServerH1) ResponseTarget() (loop.Transport, int64) {
	switch {
	case s.state == serverTunnel:
		return s.Transport, math.MaxInt64
	case s.Req.noBody || s.Req.framing != h1.Length:
		return nil, 0
	}
	return s.Transport, s.Req.bodyLeft
}

func (s *ServerH1) ResponseSpliced(n int) {
	if s.state != serverTunnel {
		s.Req.bodyLeft -= int64(n)
	}
}
