package nethttp

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"runtime/debug"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

// maxRequests limits concurrent requests. All Handlers in a process share one such limit, and each Middleware has its
// own.
const maxRequests = 1 << 16

// origin holds the parts of an http.Request that do not travel in headers, such as the context and the remote address.
type origin struct {
	ctx        context.Context
	remoteAddr string
	tls        *tls.ConnectionState
	version    l7.Version
}

// passedOn is the request that the latest middleware gave to its next handler, or nil.
var passedOn l7.Local[*http.Request]

// originOf returns the origin of a request, with the changes of the middlewares that it has passed.
func originOf(s *l7.Session) origin {
	req := s.Request
	if r := *passedOn.Of(s); r != nil {
		return origin{r.Context(), r.RemoteAddr, r.TLS, req.Version}
	}
	ctx := context.WithValue(context.Background(), http.LocalAddrContextKey, net.TCPAddrFromAddrPort(req.Local))
	return origin{ctx, remoteAddr(s), s.TLS(), req.Version}
}

func remoteAddr(s *l7.Session) string {
	client, peer := s.Client().Unmap(), s.Request.Client
	switch {
	case !client.IsValid():
		return "@" // as net/http reports a client on a Unix socket
	case client == peer.Addr().Unmap():
		return netip.AddrPortFrom(client, peer.Port()).String()
	}
	return netip.AddrPortFrom(client, 0).String()
}

// apply returns a shallow copy of r with this origin.
func (o origin) apply(r *http.Request) *http.Request {
	r = r.WithContext(o.ctx)
	r.RemoteAddr, r.TLS = o.remoteAddr, o.tls
	r.Proto, r.ProtoMajor, r.ProtoMinor = o.version.String(), int(o.version/10), int(o.version%10)
	return r
}

func toHeader(fields l7.Header) http.Header {
	h := make(http.Header, len(fields))
	for _, f := range fields {
		h.Add(f.Name, f.Value)
	}
	return h
}

// updateFields makes fields equal to h. Fields that are already equal keep their order and spelling.
func updateFields(fields *l7.Header, h http.Header) {
	before := toHeader(*fields)
	var changed []string
	for name, values := range h {
		if !slices.Equal(values, before[name]) && !belongsToProxy(name) {
			changed = append(changed, name)
		}
	}
	for name := range before {
		if _, kept := h[name]; !kept {
			changed = append(changed, name)
		}
	}
	slices.Sort(changed)
	for _, name := range changed {
		fields.Del(name)
	}
	for _, name := range changed {
		for _, value := range h[name] {
			fields.Add(name, value)
		}
	}
}

// belongsToProxy reports whether the proxy writes this field itself, in which case an l7.Header must not contain the
// field.
func belongsToProxy(name string) bool {
	switch http.CanonicalHeaderKey(name) {
	case "Connection", "Content-Length", "Host", "Keep-Alive", "Proxy-Connection", "Te", "Transfer-Encoding", "Upgrade":
		return true
	}
	return false
}

// panicError logs a panic of a handler or middleware. Call it in the deferred function that has recovered the value.
func panicError(kind, route string, value any) *l7.Error {
	if value != http.ErrAbortHandler {
		slog.Error(kind+" panicked", "route", route, "panic", fmt.Sprint(value), "stack", string(debug.Stack()))
	}
	return &l7.Error{Status: 500, Reason: lb.FilterPanic, Err: fmt.Errorf("%s panicked: %v", kind, value)}
}
