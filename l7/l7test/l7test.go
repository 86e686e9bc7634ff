// Package l7test runs a real proxy in a test, on a loopback port and with the same event loop as in a worker:
//
//	func TestGreet(t *testing.T) {
//		p := l7test.StartConfig(t, &config.Config{
//			Routes: []config.Route{{Filters: []config.Filter{greet}, Respond: &config.Respond{Body: "ok"}}},
//		})
//		res, err := http.Get(p.URL + "/path")
//		...
//	}
//
// The configuration and its files pass the same checks as in the daemon, and each filter's Start must succeed. The
// proxy overwrites each request's memory when the request ends. So the test notices if a filter with Borrows keeps a
// string without copying it.
//
// # Differences from the daemon
//
// There is no supervisor, so the test fails if the configuration uses a feature that needs one: health checks,
// discovery, backends with host names, ACME, bans, promote, L4 services, HTTP/3, clusters or included files. Settings
// for the node, its workers, its logs and its admin API have no effect. No traces are sent, and ${NAME} is not
// expanded.
//
// Filters run in the test's process, on one event loop, and nothing in a daemon.Program applies. So a test must call
// Program.Start itself. A test cannot detect a path that is missing from Program.Read, Write or Exec, or a variable
// that several workers would not share. To test these, run the program.
//
// This package is stable. Like the daemon, it needs Linux.
package l7test

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/certfile"
	parser "github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/config/render"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// Proxy is a proxy that serves until the test ends.
type Proxy struct {
	// Addr is the address of the first listener. The listeners of a config.Config are ordered by name.
	Addr string
	URL  string // Addr with http:// or https:// in front

	t       testing.TB
	filters map[string]stock.Builder
	read    func(name string) ([]byte, error)
	running *proxytest.Proxy
}

// StartConfig runs a proxy with a program's configuration, and reads the files that the configuration refers to. A
// configuration without listeners gets a listener named web. The proxy binds free loopback ports instead of the
// configured addresses. Any error fails the test.
func StartConfig(t testing.TB, c *config.Config) *Proxy {
	t.Helper()
	if c.Listeners == nil {
		c = new(*c)
		c.Listeners = map[string]config.Listener{"web": {Bind: []string{"127.0.0.1:1"}}}
	}
	doc, err := render.Config(c, "test")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{t: t, filters: filter.With(doc.Builders()), read: readFile}
	if err := p.configure(string(doc.Text)); err != nil {
		t.Fatal(doc.Locate(err, ""))
	}
	return p
}

// Start is like StartConfig, but takes the text of a configuration file. The text can name the stock filters, and the
// filters in the filters argument.
func Start(t testing.TB, filters map[string]l7.Builder, text string) *Proxy {
	t.Helper()
	return StartWithFiles(t, filters, nil, text)
}

// StartWithFiles is like Start, but looks each file up in the files argument before trying the disk.
func StartWithFiles(t testing.TB, filters map[string]l7.Builder, files map[string][]byte, text string) *Proxy {
	t.Helper()
	p := &Proxy{t: t, filters: filter.With(filters), read: func(name string) ([]byte, error) {
		if content, ok := files[name]; ok {
			return content, nil
		}
		return readFile(name)
	}}
	p.Configure(text)
	return p
}

// Configure replaces the configuration with text, as a reload does. The listeners must keep their names.
func (p *Proxy) Configure(text string) {
	p.t.Helper()
	if err := p.configure(text); err != nil {
		p.t.Fatal(err)
	}
}

func (p *Proxy) configure(text string) error {
	p.t.Helper()
	c, err := proxytest.Parse(p.filters, text)
	if err != nil {
		return err
	}
	if what := needsSupervisor(c); what != "" {
		return fmt.Errorf("l7test has no supervisor, so it cannot run %s; remove that for this test, or run the program", what)
	}
	files, err := c.ReadFiles(parser.FileOptions{Read: p.read, Filters: stock.Check(p.filters)})
	if err != nil {
		return err
	}
	if p.running != nil {
		p.running.Files = files
		p.running.Configure(text)
		return nil
	}
	p.running = proxytest.StartWithFiles(p.t, p.filters, files, text)
	p.Addr, p.URL = p.running.Addr, p.running.URL
	if len(c.Listeners) > 0 && c.Listeners[0].Protocol == parser.ListenHTTPS {
		p.URL = "https://" + p.Addr
	}
	return nil
}

func readFile(name string) ([]byte, error) {
	switch {
	case name == parser.SystemCAs:
		return os.ReadFile(certfile.SystemCAs())
	case certfile.IsName(name):
		return certfile.List(name)
	}
	return os.ReadFile(name)
}

// needsSupervisor returns the name of a configured feature that works only with a supervisor, or "" if there is none.
func needsSupervisor(c *parser.Config) string {
	for _, p := range c.Pools {
		switch {
		case p.Check != nil:
			return "the health check of pool " + p.Name
		case p.Discover != nil:
			return "the discovery of pool " + p.Name
		case len(p.Names) > 0:
			return "the lookup of the host name in " + p.Names[0]
		}
	}
	for _, l := range c.Listeners {
		switch {
		case l.HTTP3:
			return "HTTP/3 on listener " + l.Name
		case l.TLS != nil && slices.ContainsFunc(l.TLS.Certificates, func(f parser.CertificateFiles) bool { return f.ACME != nil }):
			return "ACME for listener " + l.Name
		}
	}
	switch {
	case c.ACME.OnDemand != nil:
		return "acme.on_demand"
	case len(c.Protect.Ban) > 0:
		return "protect.ban"
	case slices.ContainsFunc(c.Routes, func(r *parser.Route) bool { return r.Promote != nil }):
		return "promote"
	case len(c.Services) > 0:
		return "services"
	case c.Cluster != nil:
		return "a cluster"
	case len(c.Include) > 0:
		return "include"
	}
	return ""
}
