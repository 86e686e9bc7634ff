package nethttp_test

import (
	"context"
	"fmt"
	"net/http"

	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

// A route whose last filter is a Handler needs no pool.
func ExampleHandler() {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /hello/{name}", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "hello, %s at %s\n", r.PathValue("name"), r.RemoteAddr)
	})
	filters := []l7.Filter{nethttp.Handler(mux)}
	_ = filters // give them to a route
}

// This middleware names the user to backends in a header field, and to a Handler in the context.
func ExampleMiddleware() {
	type userKey struct{}
	login := nethttp.Middleware(func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
				http.Error(w, "a client certificate is required", http.StatusForbidden)
				return
			}
			user := r.TLS.PeerCertificates[0].Subject.CommonName
			r.Header.Set("X-User", user)
			next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), userKey{}, user)))
		})
	})
	login.Identity = []string{"X-User"} // no client can send it, on any route
	filters := []l7.Filter{login}
	_ = filters // give them to a route
}
