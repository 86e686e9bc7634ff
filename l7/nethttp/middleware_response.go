package nethttp

import (
	"bufio"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cirque-lb/lb/l7"
)

// response is the Response phase. It writes the response head to the ResponseWriter that the middleware passed to
// next(). That may be a wrapper around call.writer, and may change the head. The client gets the head as it arrives at
// call.writer.
func (m *middleware) response(s *l7.Session, res *l7.Response) error {
	c := *m.calls.Of(s)
	if c == nil || c.next.w == nil || c.responded {
		// Bypass the middleware. The request failed either before the middleware called next(), or after the response
		// had begun.
		s.SkipBody()
		return nil
	}
	if status, _ := c.writer.head(); status != 0 || c.err() != nil {
		return c.fail(errWroteEarly) // returns the earlier failure, if there is one
	}
	length := res.Length
	if !s.FromBackend() {
		length = int64(len(res.Body))
	}
	sent := c.writeHead(res, length)
	forbidsBody := s.Request.Method == http.MethodHead || hasNoBody(res.Status)
	isEmpty := res.Status != http.StatusSwitchingProtocols && (forbidsBody || length == 0)
	status, header, err := c.awaitHead(s, isEmpty)
	if err != nil {
		return err
	}
	if status != res.Status && (hasNoBody(status) || hasNoBody(res.Status)) {
		return c.fail(errStatus)
	}
	changed := func(name string) bool { return !slices.Equal(header[name], sent[name]) }
	switch {
	case res.Status == http.StatusSwitchingProtocols:
		s.SkipBody()
	case isEmpty && !forbidsBody:
		s.SkipBody()
		if changed("Content-Encoding") { // the body is empty, so undo the middleware's compression
			header["Content-Encoding"] = sent["Content-Encoding"]
		} else if len(c.writer.take()) > 0 {
			return c.fail(errAddsBody)
		}
	case c.next.w == http.ResponseWriter(&c.writer):
		s.SkipBody()
		c.writer.bypass()
	case !changed("Content-Length") && !changed("Content-Encoding"):
		c.download.keepLength(s, length, errResponseLength)
	}
	if changed("Set-Cookie") {
		s.KeepPrivate()
	}
	res.Status = status
	updateFields(&res.Header, header)
	return nil
}

func hasNoBody(status int) bool {
	return status < 200 || status == http.StatusNoContent || status == http.StatusNotModified
}

// writeHead writes the header and status of res to the middleware's ResponseWriter. As in httputil.ReverseProxy, the
// header is merged with any fields that the middleware has already set. writeHead returns only the fields that came
// from res.
func (c *call) writeHead(res *l7.Response, length int64) http.Header {
	sent, header := toHeader(res.Header), c.next.w.Header()
	if length >= 0 && !hasNoBody(res.Status) {
		sent.Set("Content-Length", strconv.FormatInt(length, 10))
	}
	for name, values := range sent {
		if name == "Content-Type" || name == "Content-Length" { // replace these, as they must not be repeated
			delete(header, name)
		}
		header[name] = append(slices.Clip(header[name]), values...)
	}
	c.responded, c.flushes = true, length < 0
	c.next.w.WriteHeader(res.Status)
	return sent
}

// awaitHead returns the response's status and header after they have passed through the middleware. The proxy does not
// read the response body until awaitHead has returned.
func (c *call) awaitHead(s *l7.Session, isEmpty bool) (int, http.Header, error) {
	if isEmpty {
		if err := c.finish(s); err != nil {
			return 0, nil, err
		}
	} else if status, _ := c.writer.head(); status == 0 {
		c.flush()
	}
	status, header := c.writer.head()
	if status == 0 {
		return 0, nil, c.fail(errHoldsHead)
	}
	return status, header, c.err()
}

func (c *call) flush() {
	_ = http.NewResponseController(c.next.w).Flush() // ignore errors: an unbuffered wrapper need not support Flush
}

func (m *middleware) responseBody(s *l7.Session, p []byte, end bool) ([]byte, error) {
	c := *m.calls.Of(s)
	if c == nil || c.next.w == nil {
		return p, nil
	}
	if len(p) > 0 {
		if _, err := c.next.w.Write(p); err != nil {
			return nil, c.fail(err)
		}
	}
	if end {
		for name, values := range toHeader(s.Trailer) {
			c.next.w.Header()[http.TrailerPrefix+name] = values
		}
		if err := c.finish(s); err != nil {
			return nil, err
		}
		updateFields(&s.Trailer, c.writer.trailers())
	} else if err := c.next.r.Context().Err(); err != nil && s.FromBackend() {
		return nil, c.fail(err)
	} else if c.flushes {
		c.flush()
	}
	produced, err := c.download.pass(len(p), c.writer.take(), end)
	if err != nil {
		return nil, c.fail(err)
	}
	return produced, c.err()
}

// writer is the http.ResponseWriter that a middleware gets. It buffers the middleware's output until a phase takes that
// output.
type writer struct {
	call   *call
	header http.Header

	mu       sync.Mutex  // guards the fields below
	status   int         // 0 until the head is written
	written  http.Header // a copy of header from the moment when the head was written
	body     []byte
	bypassed bool // the client gets the backend's body directly
}

func (w *writer) Header() http.Header { return w.header }

func (w *writer) WriteHeader(status int) {
	if status < 100 || status > 999 {
		panic("invalid WriteHeader code " + strconv.Itoa(status)) // as in net/http
	}
	if status < 200 && (status != http.StatusSwitchingProtocols || !w.call.calledNext.Load()) {
		_ = w.call.fail(errInterim)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.status == 0 {
		w.status, w.written = status, w.header.Clone()
		maps.DeleteFunc(w.written, func(name string, _ []string) bool { return strings.HasPrefix(name, http.TrailerPrefix) })
	}
}

func (w *writer) Write(p []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case hasNoBody(w.status):
		return 0, http.ErrBodyNotAllowed
	case w.bypassed && len(p) > 0:
		return 0, w.call.fail(errAddsBody)
	case len(w.body)+len(p) > maxBuffered:
		return 0, w.call.fail(errTooMuch)
	}
	w.body = append(w.body, p...)
	return len(p), nil
}

// Flush writes the status 200 if no status has been written yet. The body needs no flushing, because each phase sends
// all buffered bytes anyway.
func (w *writer) Flush() { w.WriteHeader(http.StatusOK) }

func (w *writer) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return nil, nil, w.call.fail(errHijack)
}

func (w *writer) head() (int, http.Header) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.status, w.written
}

func (w *writer) take() []byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	body := w.body
	w.body = nil
	return body
}

func (w *writer) bypass() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bypassed = true
}

// trailers returns the trailers, whether they were declared in the Trailer header or set with http.TrailerPrefix. The
// middleware must have returned.
func (w *writer) trailers() http.Header {
	all := http.Header{}
	for name := range strings.SplitSeq(strings.Join(w.header["Trailer"], ","), ",") {
		name = http.CanonicalHeaderKey(strings.TrimSpace(name))
		all[name] = w.header[name]
	}
	for name, values := range w.header {
		if name, ok := strings.CutPrefix(name, http.TrailerPrefix); ok {
			all[name] = values
		}
	}
	return all
}

// ownResponse returns the response of a middleware that has returned without calling next().
func (w *writer) ownResponse() *l7.Response {
	status, header := w.head()
	res := &l7.Response{Status: status, Body: w.take()}
	updateFields(&res.Header, header)
	updateFields(&res.Trailer, w.trailers())
	if _, typed := header["Content-Type"]; !typed && len(res.Body) > 0 && header.Get("Content-Encoding") == "" {
		res.Header.Add("Content-Type", http.DetectContentType(res.Body))
	}
	return res
}
