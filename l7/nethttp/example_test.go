package nethttp_test

import (
	"fmt"
	"net/http"

	"github.com/cirque-lb/lb/config"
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

// This middleware names the user to the backends in a header field.
func ExampleProxy() {
	app := nethttp.Proxy("app")
	login := func(w http.ResponseWriter, r *http.Request) {
		if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
			http.Error(w, "a client certificate is required", http.StatusForbidden)
			return
		}
		r.Header.Set("X-User", r.TLS.PeerCertificates[0].Subject.CommonName)
		app.ServeHTTP(w, r)
	}
	_ = config.Route{
		Filters: []config.Filter{l7.Filter{Identity: []string{"X-User"}}}, // no client can send it, on any route
		Handler: http.HandlerFunc(login),
	}
}

// A handler asks a pool with an ordinary http.Client.
func ExampleTransport() {
	stock := &http.Client{Transport: nethttp.Transport("stock")}
	_ = config.Route{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		question, _ := http.NewRequestWithContext(r.Context(), "GET", "http://stock.internal/count", nil)
		res, err := stock.Do(question)
		if err != nil {
			http.Error(w, "try again later", http.StatusBadGateway)
			return
		}
		defer res.Body.Close()
		fmt.Fprintln(w, "the stock says", res.Status)
	})}
}
