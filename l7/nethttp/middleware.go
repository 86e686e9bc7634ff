package nethttp

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/private"
	"github.com/cirque-lb/lb/l7"
)

// Middleware returns a filter that runs a net/http middleware. It calls wrap(next) once, where `next` is a handler that
// stands for the later filters and the backend or [Handler]. When the middleware calls `next`, that handler writes the
// backend's response or the proxy's error. It returns when the response has ended. If the client leaves first, it
// writes the status 499, and the request's context ends.
//
// A middleware can:
//
//   - Block.
//   - Send its own response of up to 8 MiB. The client gets that response when the middleware returns.
//   - Change the header, method, path, query and Host for the backend. The route stays the same, and the proxy still
//     writes X-Forwarded-For and similar fields.
//   - Change the context and RemoteAddr for later middlewares and a Handler. If the context has a deadline, that
//     deadline replaces the route's timeout.request.
//   - Read up to 1 MiB of the body before calling `next`, as ParseForm does. The middleware gets the bytes that the
//     client sent, and the backend still gets all of them. The proxy waits for the body only if the middleware reads
//     it.
//   - Wrap or replace the request's Body, as http.MaxBytesHandler does. Exceeding that handler's limit gives a 413.
//   - Wrap the ResponseWriter to observe or change the status, header and body.
//
// Request and response bodies are streamed. Each keeps its length, unless the middleware changes Content-Length or
// Content-Encoding. Request trailers, interim responses and the bytes of an upgraded connection bypass the middleware.
//
// A middleware cannot:
//
//   - Hold the status back until it has seen the body, as http.TimeoutHandler and most gzip libraries do. Use the
//     route's timeout and the compress filter instead.
//   - Call `next` twice, or return while `next` is still running.
//   - Write after `next` has returned, if it has not wrapped the ResponseWriter.
//   - Hijack the connection.
//
// Each of these mistakes is logged with its fix, and the client gets a 500. If the response has already begun, it is
// aborted instead. A middleware that wraps a handler directly, as in Handler(wrap(h)), has no such limits.
//
// The proxy cannot know what a middleware checks, so the filter sets Authorizes and Authenticates. The filter must
// therefore come before `cache`, and the cache then shares only responses that are marked as public. Clear both fields
// for a middleware that admits everybody, such as a tracer. If the middleware passes the user's name in a header, add
// that header to Identity, so that no client can forge it.
//
// Each request costs a goroutine until it ends. In each worker, up to 65536 requests can block in one middleware; see
// MaxBlocking.
func Middleware(wrap func(http.Handler) http.Handler) l7.Filter {
	m := new(middleware)
	m.handler = wrap(http.HandlerFunc(m.next))
	return l7.Filter{
		Blocking: true, MaxBlocking: maxRequests, Authorizes: true, Authenticates: true,
		Request: m.request, RequestBody: m.requestBody, Response: m.response, ResponseBody: m.responseBody, Log: m.log,
	}
}

// middleware implements the phases of a Middleware. The Request phase starts the user's code on a goroutine, and waits
// until that code returns or calls next().
//
// next() does no work itself. It hands its Request and ResponseWriter to the filter, and blocks. The later phases read
// the body from that Request, and write the response to that ResponseWriter. The last phase unblocks next().
type middleware struct {
	handler http.Handler
	calls   l7.Local[*call]
}

// call holds the state of one request that is passing through a middleware. The goroutines of the middleware never
// touch the Session.
type call struct {
	route  string
	cancel context.CancelFunc
	writer writer // the ResponseWriter that the middleware gets
	upload upload

	calledNext  atomic.Bool
	arguments   chan nextCall
	released    chan struct{} // closed to let next() return
	releaseOnce sync.Once
	returned    chan struct{} // closed when the middleware has returned
	failed      chan struct{} // closed when failure is set
	failOnce    sync.Once
	failure     error

	// Only the phases use the fields below.
	target    string   // the URL that the middleware got, as package url formats it
	next      nextCall // zero until the middleware has called next()
	responded bool     // a status was written to next.w
	flushes   bool     // flush as the body is written, because it may be a stream
	download  outflow
}

// nextCall holds the arguments that the middleware passed to next.
type nextCall struct {
	w http.ResponseWriter
	r *http.Request
}

func (m *middleware) request(s *l7.Session) (*l7.Response, error) {
	place := m.calls.Of(s)
	switch c := *place; {
	case c == nil:
		r, err := newRequest(s)
		if err != nil {
			return nil, &l7.Error{Status: 400, Source: l7.FromClient, Reason: lb.BadRequest, Err: err}
		}
		*place = m.start(s, r)
	case c.next.r != nil:
		return nil, c.fail(errUsedTwice)
	default: // second run of this phase: the first returned ErrNeedBody, and the body is now available
		c.upload.givePrefix(s.Body())
	}
	return (*place).awaitDecision(s)
}

// newRequest converts the head of a request.
func newRequest(s *l7.Session) (*http.Request, error) {
	req := s.Request
	u, err := url.ParseRequestURI(req.Target)
	if err != nil {
		return nil, errors.Unwrap(err) // unwrap to drop the URL, whose query may contain secrets
	}
	r := &http.Request{Method: req.Method, URL: u, RequestURI: req.Target, Host: req.HostOrLocal(),
		Header: toHeader(req.Header), ContentLength: req.Length, Body: http.NoBody}
	if req.Length > 0 {
		r.Header.Set("Content-Length", strconv.FormatInt(req.Length, 10))
	}
	if req.Upgrade != "" {
		r.Header.Set("Connection", "Upgrade")
		r.Header.Set("Upgrade", req.Upgrade)
	}
	return r, nil
}

func (m *middleware) start(s *l7.Session, r *http.Request) *call {
	c := &call{route: s.Route.Name, target: r.URL.RequestURI(), arguments: make(chan nextCall, 1),
		released: make(chan struct{}), returned: make(chan struct{}), failed: make(chan struct{})}
	c.upload.call, c.writer.call, c.writer.header = c, c, http.Header{}
	if r.ContentLength != 0 {
		r.Body = c.upload.open()
	}
	o := originOf(s)
	o.ctx, c.cancel = context.WithCancel(context.WithValue(o.ctx, m, c))
	go c.run(m.handler, o.apply(r))
	return c
}

func (c *call) run(h http.Handler, r *http.Request) {
	defer close(c.returned)
	defer c.recoverPanic()
	defer removeUploads(r)
	h.ServeHTTP(&c.writer, r)
	if c.calledNext.Load() && !isClosed(c.released) {
		_ = c.fail(errLeftNext)
		return
	}
	c.writer.WriteHeader(http.StatusOK) // has no effect if the middleware has written a status
}

func (c *call) recoverPanic() {
	if value := recover(); value != nil {
		_ = c.fail(panicError("middleware", c.route, value))
	}
}

// next is the handler that the middleware wraps. It never panics, because it may run on a goroutine of the middleware.
func (m *middleware) next(w http.ResponseWriter, r *http.Request) {
	c, ok := r.Context().Value(m).(*call)
	if !ok {
		errLostContext.log()
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	again := c.calledNext.Swap(true)
	switch {
	case again:
		_ = c.fail(errNextTwice)
	case isClosed(c.returned):
		_ = c.fail(errLeftNext)
	default:
		c.arguments <- nextCall{w, r}
		<-c.released
	}
}

// awaitDecision waits until the middleware passes the request on, responds, or needs the body.
func (c *call) awaitDecision(s *l7.Session) (*l7.Response, error) {
	select {
	case c.next = <-c.arguments:
		return nil, c.passOn(s)
	case <-c.returned:
		return c.writer.ownResponse(), c.err()
	case <-c.upload.wanted:
		if c.upload.hasPrefix {
			return nil, c.fail(errReadsTooMuch)
		}
		return nil, private.ErrNeedBody
	case <-c.failed:
		return nil, c.failure
	case <-s.Context().Done():
		return nil, c.interrupted(s)
	}
}

// passOn copies the middleware's changes into the proxy's request.
func (c *call) passOn(s *l7.Session) error {
	req, r := s.Request, c.next.r
	if status, _ := c.writer.head(); status != 0 {
		return c.fail(errWroteEarly)
	}
	if r.Method != req.Method && (changesFraming(r.Method) || changesFraming(req.Method)) {
		return c.fail(errMethod)
	}
	if r.URL.Host != "" && r.URL.Host != r.Host {
		return c.fail(errPicks)
	}
	if err := c.upload.passOn(s, r); err != nil {
		return err
	}
	req.Method, req.Host = r.Method, r.Host
	if target := r.URL.RequestURI(); target != c.target {
		req.Target = "/" + strings.TrimPrefix(target, "/") // http.StripPrefix may have removed the slash
	}
	updateFields(&req.Header, r.Header)
	if deadline, ok := r.Context().Deadline(); ok {
		s.SetTimeout(max(time.Until(deadline), time.Millisecond))
	}
	*passedOn.Of(s) = r
	return c.err()
}

func changesFraming(method string) bool {
	return method == http.MethodHead || method == http.MethodConnect
}

func (m *middleware) log(s *l7.Session, err error) {
	c := *m.calls.Of(s)
	if c == nil {
		return
	}
	defer c.cancel()
	defer c.release() // deferred, so that it runs even if the middleware's writer panics
	if err != nil {
		c.cancel()
	}
	if c.next.w != nil && !c.responded && !isClosed(c.returned) {
		c.responded = true
		c.next.w.WriteHeader(cmp.Or(s.Result().Status, 499))
	}
	// Wait for the middleware here, because its context must last until it returns.
	if err == nil {
		_ = c.finish(s) // any failure is already logged, and it is too late to tell the client
	}
}

// release unblocks the middleware's call to next(), and ends all reads of the body.
func (c *call) release() { c.releaseOnce.Do(func() { close(c.released) }) }

// finish unblocks the middleware's call to next(), and waits until the middleware has returned.
func (c *call) finish(s *l7.Session) error {
	c.release()
	select {
	case <-c.returned:
	case <-c.failed:
	case <-s.Context().Done():
		return c.interrupted(s)
	}
	return c.err()
}

// interrupted returns the error of a phase whose context has ended.
func (c *call) interrupted(s *l7.Session) error {
	if errors.Is(s.Context().Err(), context.DeadlineExceeded) {
		return c.fail(errTooSlow)
	}
	return c.fail(s.Context().Err())
}

// fail records an error that ends the request. The running phase, or else the following one, picks the error up, so the
// middleware cannot suppress it. Only a request's first error is recorded, and fail returns that one.
func (c *call) fail(err error) error {
	c.failOnce.Do(func() {
		if m, ok := err.(*misuse); ok {
			m.log("route", c.route)
		}
		c.failure = err
		close(c.failed)
	})
	return c.failure
}

func (c *call) err() error {
	if isClosed(c.failed) {
		return c.failure
	}
	return nil
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
