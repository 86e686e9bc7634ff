package nethttp

import (
	"bufio"
	"context"
	"crypto/rand"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/cirque-lb/lb/l7"
)

// Handler returns a filter that makes h the backend of the filter's route. Put this filter last among the route's
// filters, and give the route no pool. The same filter can serve any number of routes.
//
// A real http.Server in the worker calls h, at most once for each request. So h can read and write at the same time,
// flush, use trailers, and hijack the connection of a request with an Upgrade field, such as a WebSocket. The context
// of the request ends when the client leaves or a timeout of the route expires. A panic is logged and gives a 500, or
// aborts a response that has begun.
//
// h gets the request as a backend would, with the changes of all filters and with X-Forwarded-For. Host, Proto and TLS
// describe the client's request. RemoteAddr is l7.Session.Client, with port 0 if the address came from a trusted
// proxy's header. The context carries the values that each [Middleware] has added. If the route has `cache`, requests
// made by the cache have neither these values nor TLS, because their responses may serve many clients.
//
// ParseMultipartForm keeps large uploads in os.TempDir, so a program that uses it must list that directory in
// daemon.Program.Write.
//
// The proxy reaches the server over Unix sockets that reject other processes. Each request in progress costs two file
// descriptors. All handlers in a worker together serve up to 65536 requests at once, and further requests get a 503. A
// reload does not disturb requests. In an upgrade, requests stay in the old worker, and must finish before that
// worker's drain ends.
func Handler(h http.Handler) l7.Filter {
	if h == nil {
		panic("nethttp: nil handler")
	}
	f := &handler{target: h}
	return l7.Filter{
		Borrows: true, Cacheable: true,
		Run: sockets.keepOpen, Pick: f.pick, Upstream: f.upstream, Retry: f.retry, Response: f.response, Log: f.log,
	}
}

// handler implements the phases of a Handler. They all run on the loop.
type handler struct {
	target http.Handler
	calls  l7.Local[*handlerCall] // nil if another filter has responded, or has picked the backend
}

// handlerCall is one request on its way to a handler.
type handlerCall struct {
	origin
	target   http.Handler
	route    string
	cancel   context.CancelFunc
	socket   *socket
	ticket   string // the current attempt's key in tickets; "" until the attempt's head is sent
	panicked atomic.Pointer[l7.Error]
}

// ticketField is the header that carries a ticket to the server. A ticket is a random key into the map tickets, where
// the server looks up all facts about the client. These facts do not travel in headers, so a client cannot forge them.
const ticketField = "Lbd-Handler-Ticket"

// tickets holds the handlerCalls that the server has not received yet, keyed by ticket. The server and the proxy race
// to remove an entry: the server when the request arrives, and the proxy when it abandons the attempt. The handler runs
// only if the server wins.
var tickets sync.Map

func (f *handler) pick(s *l7.Session) (*l7.Backend, error) {
	place := f.calls.Of(s)
	if *place == nil {
		socket, err := sockets.acquire()
		if err != nil {
			return nil, err
		}
		c := &handlerCall{origin: originOf(s), target: f.target, route: s.Route.Name, socket: socket}
		c.ctx, c.cancel = context.WithCancel(c.ctx)
		*place = c
	}
	return &(*place).socket.backend, nil
}

func (f *handler) upstream(s *l7.Session, r *l7.Request) error {
	if c := *f.calls.Of(s); c != nil {
		if c.ticket == "" {
			c.ticket = rand.Text()
			tickets.Store(c.ticket, c)
		}
		r.Header.Set(ticketField, c.ticket)
	}
	return nil
}

// retry is the Retry phase. It ensures that the handler runs at most once. If the server has already taken the failed
// attempt's ticket, there is no retry. Otherwise the ticket is revoked, and the proxy may try again.
func (f *handler) retry(s *l7.Session, _ error) bool {
	c := *f.calls.Of(s)
	if c == nil || c.ticket == "" {
		return true
	}
	_, unused := tickets.LoadAndDelete(c.ticket)
	if unused {
		c.ticket = ""
	}
	return unused
}

// response is the Response phase. When a handler panics, the server closes the connection, which the proxy would report
// as a 502. This phase returns the error that was recorded for the panic instead, so that the client gets a 500.
func (f *handler) response(s *l7.Session, res *l7.Response) error {
	if !s.FromBackend() && res.Status != http.StatusBadGateway {
		// The proxy itself ended the request, for example after a timeout. Keep the proxy's response even if the
		// handler has panicked, because ending the request may have caused the panic.
		return nil
	}
	if c := *f.calls.Of(s); c != nil && c.panicked.Load() != nil {
		return c.panicked.Load()
	}
	return nil
}

func (f *handler) log(s *l7.Session, err error) {
	place := f.calls.Of(s)
	c := *place
	if c == nil {
		return
	}
	*place = nil
	tickets.Delete(c.ticket)
	sockets.release(c.socket)
	if err != nil {
		// Cancel the handler's context now. net/http would notice the closed connection only after the handler has read
		// the body.
		c.cancel()
	}
}

// serveTicket is the handler of the private server.
func serveTicket(w http.ResponseWriter, r *http.Request) {
	ticket := r.Header.Get(ticketField)
	found, ok := tickets.LoadAndDelete(ticket)
	if !ok { // unknown ticket, usually because the client has disconnected
		if ticket == "" {
			slog.Error("a request for a handler lacks the field "+
				ticketField, "fix", "put nethttp.Handler last among the filters of its route")
		}
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	delete(r.Header, ticketField)
	found.(*handlerCall).serve(w, r)
}

func (c *handlerCall) serve(w http.ResponseWriter, r *http.Request) {
	defer c.cancel()
	stop := context.AfterFunc(r.Context(), c.cancel)
	defer stop()
	defer func() {
		if value := recover(); value != nil {
			c.panicked.Store(panicError("handler", c.route, value))
			panic(http.ErrAbortHandler) // closes the connection, so that a partial response does not look complete
		}
	}()
	if r.ContentLength < 0 && r.Trailer == nil {
		// Create the map now, so that the copy of r made below shares it. net/http stores trailers only in the original
		// request.
		r.Trailer = http.Header{}
	}
	o := c.origin
	o.ctx = context.WithValue(o.ctx, http.ServerContextKey, r.Context().Value(http.ServerContextKey))
	r = o.apply(r)
	defer removeUploads(r)
	if r.ContentLength == 0 {
		c.target.ServeHTTP(w, r)
		return
	}
	_ = http.NewResponseController(w).EnableFullDuplex() // net/http's own writers always support it
	duplex := &duplexWriter{ResponseWriter: w, body: watchedBody{ReadCloser: r.Body}}
	r.Body = &duplex.body
	c.target.ServeHTTP(duplex, r)
	duplex.beforeHead()
}

// removeUploads removes the temporary files of a multipart form. net/http does so only for the original request, not
// for copies.
func removeUploads(r *http.Request) {
	if r.MultipartForm != nil {
		_ = r.MultipartForm.RemoveAll() // may fail harmlessly if the handler has moved the files
	}
}

// duplexWriter adds Connection: close to a response that begins before the request body has been read. In full duplex
// mode, net/http may close the connection after such a response without announcing it. The header stops the proxy from
// reusing that connection for another client's request.
type duplexWriter struct {
	http.ResponseWriter
	body  watchedBody
	begun bool
}

func (w *duplexWriter) beforeHead() {
	if !w.begun && !w.body.ended.Load() {
		w.Header().Set("Connection", "close")
	}
	w.begun = true
}

func (w *duplexWriter) WriteHeader(status int) {
	if status >= 200 {
		w.beforeHead()
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *duplexWriter) Write(p []byte) (int, error) {
	w.beforeHead()
	return w.ResponseWriter.Write(p)
}

func (w *duplexWriter) Flush() {
	w.beforeHead()
	w.ResponseWriter.(http.Flusher).Flush()
}

func (w *duplexWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return http.NewResponseController(w.ResponseWriter).Hijack()
}

func (w *duplexWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

type watchedBody struct {
	io.ReadCloser
	ended atomic.Bool
}

func (b *watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		b.ended.Store(true)
	}
	return n, err
}
