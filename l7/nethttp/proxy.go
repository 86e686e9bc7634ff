package nethttp

import (
	"cmp"
	"errors"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"sync"

	"github.com/cirque-lb/lb/l7"
)

// Proxy returns a handler that forwards requests to a pool. It is an httputil.ReverseProxy over [Transport], so
// middlewares behave before it as they do on net/http. It keeps the request's Host and forwarding fields, in which the
// proxy has already named the client. If the pool fails, the status is the one that a route with this pool would send,
// such as 503 if no backend is healthy.
//
// For ModifyResponse or an ErrorHandler, build your own httputil.ReverseProxy over Transport.
func Proxy(pool string) http.Handler {
	return &httputil.ReverseProxy{
		Transport: Transport(pool), Rewrite: keepRequest, ErrorHandler: respondWithError, BufferPool: &buffers,
		ErrorLog: log.New(io.Discard, "", 0), // the access log says why a response was cut
	}
}

// keepRequest restores what a ReverseProxy removes before it calls Rewrite.
func keepRequest(r *httputil.ProxyRequest) {
	for _, name := range [...]string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto"} {
		if values, ok := r.In.Header[name]; ok {
			r.Out.Header[name] = values
		}
	}
	r.Out.Trailer = r.In.Trailer // a copy would lack the values, which arrive after the body
	if r.In.Form == nil {        // otherwise a middleware has judged the parameters, and has not seen the malformed ones
		r.Out.URL.RawQuery = r.In.URL.RawQuery
	}
}

func respondWithError(w http.ResponseWriter, r *http.Request, err error) {
	status := http.StatusBadGateway
	if e, ok := errors.AsType[*l7.Error](err); ok {
		status = cmp.Or(e.Status, status)
	} else if errors.Is(err, errUnsendable) {
		slog.ErrorContext(r.Context(), "nethttp.Proxy has failed", "error", err)
	}
	w.WriteHeader(status)
}

// bufferPool implements httputil.BufferPool.
type bufferPool struct{ pool sync.Pool }

type buffer = [32 << 10]byte

var buffers = bufferPool{sync.Pool{New: func() any { return new(buffer) }}}

func (b *bufferPool) Get() []byte  { return b.pool.Get().(*buffer)[:] }
func (b *bufferPool) Put(p []byte) { b.pool.Put((*buffer)(p)) }
