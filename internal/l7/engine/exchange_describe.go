package engine

import (
	"cmp"
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
)

// maxDescribed is the maximum length in bytes of each string that Describe returns.
const maxDescribed = 200

// Describe summarises the request for a connection listing, and names the event that the request is waiting for.
func (x *Exchange) Describe() (r *stats.OpenRequest, state string) {
	r = &stats.OpenRequest{Age: x.Thread.Loop.Now() - x.StartedAt}
	if x.Route != nil {
		r.Route = x.Route.Name
	}
	keep := func(text string) string { return strings.Clone(text[:min(len(text), maxDescribed)]) }
	req := x.Session.Request
	path, _, _ := strings.Cut(req.Target, "?")
	path, _, _ = strings.Cut(path, ";") // a parameter may be a session ID
	r.Method, r.Host, r.Path = keep(req.Method), keep(req.Host), keep(path)
	switch {
	case x.suspension != nil, x.queued != nil:
		return r, cmp.Or(x.suspension, x.queued).For
	case x.response.isTunnel():
		return r, "upgraded"
	case x.throttle.isWaiting():
		return r, "bandwidth"
	case x.responsePaused:
		return r, "client reads"
	case x.body.isPaused() && x.wait == waitRequestBody:
		return r, "backend reads"
	}
	return r, cmp.Or(waitNames[x.wait], "active")
}

var waitNames = map[waitKind]string{
	waitConnection: "connect", waitRequestBody: "request body", waitResponseHead: "response",
	waitFirstByte: "response body", waitResponseBody: "response body", waitResponder: "cache", waitFolder: "folder",
}

// CloseReason returns the reason to log when one of this client's connections is closed by force.
func (t *Thread) CloseReason(client netip.Addr) lb.Reason {
	if t.OperatorCloses {
		return lb.OperatorClosed
	}
	return t.Engine.Memory.CloseReason(client)
}
