// Package l7test runs a real proxy in a test, on a loopback port and with the same event loop as in a worker:
//
//	func TestGreet(t *testing.T) {
//		p := l7test.Start(t, map[string]l7.Builder{"greet": greet.New},
//			`routes: [ { filters: [ greet: { text: hello } ], respond: { body: ok } } ]`)
//		res, err := http.Get(p.URL + "/path")
//		...
//	}
//
// The proxy overwrites the memory of each request at its end. So a test fails if a filter with Borrows keeps a string
// without a copy.
package l7test

import (
	"testing"

	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// Proxy is a proxy that serves until the test ends.
type Proxy struct {
	Addr string // address of the first listener
	URL  string // http:// and Addr

	running *proxytest.Proxy
}

// Start runs a proxy with a configuration, the stock filters and these ones. A configuration without listeners gets one
// with the name web. The proxy binds free loopback ports instead of the configured addresses. Errors end the test.
func Start(t testing.TB, filters map[string]l7.Builder, text string) *Proxy {
	t.Helper()
	return StartWithFiles(t, filters, nil, text)
}

// StartWithFiles is Start with the contents of the files that the configuration names.
func StartWithFiles(t testing.TB, filters map[string]l7.Builder, files map[string][]byte, text string) *Proxy {
	t.Helper()
	p := proxytest.StartWithFiles(t, filter.With(filters), files, text)
	return &Proxy{Addr: p.Addr, URL: p.URL, running: p}
}

// Configure replaces the configuration, as a reload does. The listeners must have the same names.
func (p *Proxy) Configure(text string) { p.running.Configure(text) }
