package httpmsg

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/h1"
	"github.com/cirque-lb/lb/l7/internal/grpc"
	"github.com/cirque-lb/lb/l7/internal/route"
)

// ErrorResponse returns the response for an error: text, or a status for clients of gRPC.
func ErrorResponse(req *l7.Request, e *l7.Error) *l7.Response {
	if grpc.ExpectsStatus(req) {
		return grpc.Response(req, grpc.Status(e), string(e.Reason), e.Header)
	}
	text := strconv.Itoa(e.Status) + " " + h1.Reason(e.Status) + ": " + string(e.Reason) + "\n"
	res := &l7.Response{Status: e.Status, Body: []byte(text)}
	res.Header.Add("Content-Type", "text/plain; charset=utf-8")
	res.Header = append(res.Header, e.Header...)
	if e.Status == 405 {
		res.Header.Add("Allow", "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS")
	}
	if e.Status == 503 || e.Status == 429 {
		seconds := max(1, (e.RetryAfter+time.Second-1)/time.Second)
		res.Header.Add("Retry-After", strconv.FormatInt(int64(seconds), 10))
	}
	return res
}

// FixedResponse returns the response of a route with respond.
func FixedResponse(r *config.Respond) *l7.Response {
	res := &l7.Response{Status: r.Status, Body: []byte(r.Body)}
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		res.Header.Add(name, r.Headers[name])
	}
	if r.Body != "" && !res.Header.Has("content-type") {
		res.Header.Add("Content-Type", "text/plain; charset=utf-8")
	}
	return res
}

// RedirectResponse returns the response of a route with redirect. Parts of the URL that the
// route does not set are those of the request.
func RedirectResponse(s *l7.Session, r *config.Redirect) (*l7.Response, *l7.Error) {
	host, target, err := route.RedirectTo(s, r)
	if err != nil {
		return nil, &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errors.Unwrap(err)}
	}
	scheme := cmp.Or(r.Scheme, s.Scheme())
	if host == "" {
		host = s.Request.HostOrLocal()
		if scheme != s.Scheme() {
			a, _ := h1.ParseAuthority(host)
			host = a.Name // the port of one scheme is wrong for the other
		}
	}
	res := &l7.Response{Status: r.Status}
	if host != "" { // without a host, as over a Unix socket, the URL is relative
		target = scheme + "://" + host + target
	}
	res.Header.Add("Location", target)
	return res, nil
}
