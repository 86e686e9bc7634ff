package proxy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/bypass"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Explanation is the result of Explain.
type Explanation struct {
	Route   *config.Route // the request's route; nil if none matches
	Refused *l7.Error     // the error with which the request is rejected, or nil
	// Mismatches says, for each configured route, why the route does not match. The entry is "" if it does match.
	// Otherwise the entry names the first condition that fails: "listener", "host", "sni", "path", "method", "client",
	// "not", "header NAME", "query NAME" or "cookie NAME". The entry "redirect" means that the route would redirect the
	// request to the same URL.
	Mismatches []string
	// Applied lists the listener's and the route's filters whose conditions the request meets. Skipped lists the rest.
	Applied, Skipped []*config.FilterSpec
	// Undecided lists those in Applied whose conditions test a header that only a real request gets from an earlier filter.
	Undecided []*config.FilterSpec
}

// Explain selects a request's route just as a proxy with this configuration would. It needs to know each filter's
// config.Role. Filters declare their roles when they check their settings, so c must have been parsed with those
// checks. The map holds the contents of any files that conditions refer to. Explain fails if the listener does not
// exist or a route is invalid.
func Explain(c *config.Config, files map[string][]byte, r *l7.Request) (Explanation, error) {
	out := Explanation{Mismatches: make([]string, len(c.Routes))}
	l := c.Listener(r.Listener)
	if l == nil {
		return out, fmt.Errorf("no listener %q", r.Listener)
	}
	var host h1.Authority
	limits := engine.LimitsOf(c)
	err := h1.CheckTarget(r.Method, r.Target, &limits)
	if err == nil {
		host, err = h1.CheckHost(r.HostOrLocal())
	}
	if err != nil {
		out.Refused = httpmsg.RequestError(err)
		return out, nil
	}
	router, err := route.NewRouter(c, files)
	if err != nil {
		return out, err
	}
	isDecrypted := route.ReportsHTTPS(r)
	s := router.Receive(r)
	for i, rule := range router.Rules {
		out.Mismatches[i] = "listener"
		if rule.IsOn(r.Listener) {
			out.Mismatches[i] = rule.Mismatch(s, host)
		}
	}
	table, err := router.Table(l)
	if err != nil {
		return out, err
	}
	rule, unclear := table.Select(s, host, l.Normalize, new(route.Host))
	switch {
	case unclear != nil:
		out.Refused = httpmsg.RequestError(unclear)
	case rule != nil:
		out.Route = rule.Config
		// Clear any mismatch recorded above. Rule.Mismatch tests only the canonical path, but Select may have chosen
		// this route for another reading of the request.
		out.Mismatches[rule.Position] = ""
	}
	for i, other := range router.Rules {
		if out.Mismatches[i] == "" && other.Config != out.Route && other.LeavesOutVariant(s, host) {
			out.Mismatches[i] = "not"
		}
	}
	if t := l.TLS; t != nil && config.ByServerName(t.Names, host.Name) != config.ByServerName(t.Names, r.ServerName) {
		out.Route, out.Refused = nil, &l7.Error{Status: 421, Source: l7.FromClient, Reason: lb.Misdirected, Err: errOtherName}
	}
	if out.Refused == nil && l.Protocol.HasRoutes() {
		https, err := router.HTTPS(c.Listeners, certificatesOf(c, files))
		if err != nil {
			return out, err
		}
		if e := https.Check(s, host, rule, isDecrypted); e != nil {
			out.Route, out.Refused = nil, e
		}
	}
	if out.Refused == nil {
		readings := route.ReadingsOf(s, host, l.Normalize)
		err = out.selectFilters(l, rule, &readings, router.Files)
	}
	return out, err
}

var errOtherName = errors.New("tls.names verifies the clients of this host and of the server name differently")

// certificatesOf returns a function that reports whether a listener has a certificate for a host. It parses the
// certificates at its first call. If a file is missing, as before a CA has issued it, no listener has any.
func certificatesOf(c *config.Config, files map[string][]byte) func(listener, host string) bool {
	listeners := sync.OnceValue(func() map[string]*certs.Server {
		st := new(certs.State)
		all, _, _ := st.BuildListeners(c, st.NewFiles(files))
		return all
	})
	return func(listener, host string) bool { return listeners()[listener].HasCertificate(host) }
}

// selectFilters sets Applied and Skipped, or Refused.
func (e *Explanation) selectFilters(l *config.Listener, rule *route.Rule, r *route.Readings, files *route.Files) error {
	filters := slices.Clone(l.Filters)
	if rule != nil {
		for _, b := range rule.Borrowed {
			filters = append(filters, b.Route.Config.Filters[b.Index])
		}
		filters = append(filters, rule.Config.Filters...)
	}
	for i := range filters {
		f, applies := &filters[i], true
		c, err := route.NewCondition(f, f.Role(), files)
		if err != nil {
			return fmt.Errorf("filter %s: %w", f.Name, err)
		}
		if c != nil {
			r.AfterFilters(route.PendingForms(filters[:i]))
			applies, err = c.Applies(r)
		}
		switch {
		case err != nil:
			e.Route, e.Applied, e.Skipped, e.Undecided, e.Refused = nil, nil, nil, nil, httpmsg.RequestError(err)
			return nil
		case applies:
			e.Applied = append(e.Applied, f)
			if slices.ContainsFunc(c.Headers(), func(name string) bool { return config.Verifies(filters[:i], name) }) {
				e.Undecided = append(e.Undecided, f)
			}
		default:
			e.Skipped = append(e.Skipped, f)
		}
	}
	return nil
}

// Withheld returns a sentence for each file that a request might find in its route's folder, but would not get without
// further guards. It sends no traffic, and does not check whether these files exist.
func (p *Proxy) Withheld(ctx context.Context, q api.CacheQuery) ([]string, error) {
	t, done := p.engine.Threads[0], make(chan []string, 1)
	t.Loop.Post(func() {
		defer close(done)
		if v := p.engine.View.Load(); v == nil || v.Listeners[q.Listener] == nil {
			return
		}
		t.Inspect(cache.RequestOf(&q), func(x *engine.Exchange, err error) {
			if err == nil && x.Route != nil && x.Route.Folder != nil {
				done <- x.Route.Folder.Withheld(x)
			}
		})
	})
	select {
	case lines := <-done:
		return lines, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("the event loop does not respond: %w", ctx.Err())
	}
}

// Bypasses looks for ways around the routes that authorise or reject requests. It returns notes on how a request could
// avoid such a route and still reach the backends. The first two arguments are the same as for Explain. If the
// configuration was parsed with Options.Notes, the notes quote its lines.
func Bypasses(c *config.Config, files map[string][]byte, filters map[string]stock.Builder) (config.Errors, error) {
	return bypass.Find(c, files, filters)
}
