package httpmsg

import (
	"cmp"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// ErrorResponse returns the response for an error. A gRPC client gets a gRPC status, and other clients get plain text.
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

// File is a file served by a route's "respond" action. All requests share it.
type File struct {
	content []byte
	tag     string
}

// NewFile returns a File. Its entity tag is derived from the content's digest, so it is the same on all nodes.
func NewFile(content []byte, digest [32]byte) *File {
	return &File{content, `"` + hex.EncodeToString(digest[:12]) + `"`}
}

// FixedResponse returns the response for a route's "respond" action. file is nil unless the route names one.
func FixedResponse(s *l7.Session, r *config.Respond, file *File) (*l7.Response, *l7.Error) {
	res := &l7.Response{Status: r.Status, Body: []byte(r.Body)}
	for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
		res.Header.Add(name, r.Headers[name])
	}
	if r.HasBody() && !res.Header.Has("content-type") {
		res.Header.Add("Content-Type", cmp.Or(r.FileType(), "text/plain; charset=utf-8"))
	}
	switch {
	case file != nil:
		file.fill(res, s.Request)
	case r.Template != nil:
		text, err := stock.Of(s).Expand(r.Template)
		if err != nil {
			return nil, badValue(err)
		}
		res.Body = []byte(text)
		res.Header.Set("X-Content-Type-Options", "nosniff")
	}
	return res, nil
}

// fill sets the response body, or status 304 if the client's cached copy is current (RFC 9110, section 13.1.2).
func (f *File) fill(res *l7.Response, req *l7.Request) {
	res.Body = f.content
	if res.Status != 200 {
		return
	}
	if !res.Header.Has("etag") {
		res.Header.Add("ETag", f.tag)
	}
	if (req.Method == "GET" || req.Method == "HEAD") && httpcache.HasTag(req.Header, res.Header.Get("etag")) {
		res.Status, res.Body = 304, nil
	}
}

// badValue converts an error of l7.Session.Expand.
func badValue(err error) *l7.Error {
	return &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: errors.Unwrap(err)}
}

// RedirectResponse returns the response for a route's "redirect" action. Any part of the URL that the route does not
// set is taken from the request.
func RedirectResponse(s *l7.Session, r *config.Redirect) (*l7.Response, *l7.Error) {
	host, target, err := route.RedirectTo(s, r)
	if err != nil {
		return nil, badValue(err)
	}
	scheme := cmp.Or(r.Scheme, s.Scheme())
	if host == "" {
		host = s.Request.HostOrLocal()
		if scheme != s.Scheme() {
			a, _ := h1.ParseAuthority(host)
			host = a.Name // drop the port, which belongs to the old scheme
		}
	}
	res := &l7.Response{Status: r.Status}
	if host != "" { // without a host, as over a Unix socket, the URL is relative
		target = scheme + "://" + host + target
	}
	res.Header.Add("Location", target)
	return res, nil
}
