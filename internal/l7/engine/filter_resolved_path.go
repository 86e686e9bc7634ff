package engine

import (
	"errors"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// resolvePath removes the target's dot segments before the first filter runs. Otherwise a program's filter would read
// /admin/../public as /public, while a backend that does not resolve paths would serve it from /admin. If backends
// disagree on what is a dot segment, resolvePath fails the request and returns false.
func (x *Exchange) resolvePath() bool {
	target, ok := urlpath.Resolve(x.Session.Request.Target)
	if !ok {
		x.turnaround = 0
		x.Fail(&l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errUnresolvedPath})
		return false
	}
	x.Session.Request.Target = target
	return true
}

var errUnresolvedPath = errors.New("only some backends see a dot segment or a host in this path, " +
	"so a filter might allow another resource than the backend serves")

// mayDecideByPath reports whether f is a program's filter that can reject, steer or change a request or its response.
func (f *Filter) mayDecideByPath() bool {
	return !f.Borrows && (f.Request != nil || f.RequestBody != nil || f.Pick != nil || f.Upstream != nil ||
		f.Response != nil || f.ResponseBody != nil || f.Handler != nil)
}
