package bypass

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/route"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
)

// The proxy skips a route that would redirect a request to its own URL, so `redirect: { scheme: https }` is safe on all
// listeners. This file finds the problems that remain: routes that redirect to each other, a path that grows with each
// redirect, a fixed response whose Location header points to itself, and a URL that no route serves once the redirect
// is skipped.

// maxRedirects is the number of redirects after which browsers give up.
const maxRedirects = 20

// redirectLoops tests each redirecting route by following its redirects. It adds a fatal note for each route that has a
// problem, such as a loop.
func (s *search) redirectLoops() {
	for _, rule := range s.router.Rules {
		if !redirects(rule) || s.steps < 0 || len(s.notes) >= maxNotes/2 {
			continue
		}
		if message, hint := s.tryRedirect(rule); message != "" {
			note := s.config.NoteAt(rule.Config, message, hint)
			note.Fatal = true
			s.notes = append(s.notes, note)
		}
	}
}

func (s *search) tryRedirect(rule *route.Rule) (message, hint string) {
	m := &rule.Config.Match
	r, _ := s.requestFor(m)
	hosts := []string{r.host}
	for _, host := range m.Host[min(1, len(m.Host)):min(maxHosts, len(m.Host))] {
		hosts = append(hosts, sampleHost(host))
	}
	for _, r.listener = range s.listeners {
		for _, r.host = range hosts {
			for _, r.path = range s.samples(m.Paths()) {
				if message, hint := s.follow(rule, r); message != "" {
					return message, hint
				}
			}
		}
	}
	return "", ""
}

// follow follows redirects as a browser would, and describes the problem if there is one. The message omits the
// request's query and headers, which may contain secrets.
func (s *search) follow(first *route.Rule, r request) (message, hint string) {
	if !first.IsOn(r.listener.Name) {
		return "", ""
	}
	o := s.send(r)
	if o.rule != nil && o.rule != first {
		return "", ""
	}
	for range maxRedirects {
		if o.rule == nil && s.isDeadEnd(first, o) {
			return fmt.Sprintf("this route redirects %s to itself, and no other route serves it",
				o.location()), "add a route for that URL, or redirect to another one"
		}
		next, ok := s.redirected(o)
		if !ok {
			return "", ""
		}
		before := o.authority.Name
		o = s.send(next)
		// Stop if the redirect leads to a host that the route does not name, because another server may serve that
		// host.
		if o.authority.Name != before && o.named.ID == nil {
			return "", ""
		}
	}
	return fmt.Sprintf("the redirects of %s never end", r.location()), "exclude the new URL from the match of this route"
}

func (r request) location() string { return string(r.listener.Protocol) + "://" + r.host + r.path }

// isDeadEnd examines a request that found no route. It reports whether the route `skipped` is to blame: that route
// matched, but the proxy skipped it because it would redirect the request to its own URL. The request is only a guess,
// so isDeadEnd returns false if another route might serve a similar request.
func (s *search) isDeadEnd(skipped *route.Rule, o outcome) bool {
	if !skipped.IsOn(o.listener.Name) || skipped.Mismatch(o.session, o.authority) != "redirect" {
		return false
	}
	to := skipped.Config.Redirect
	if to.Host == "" && to.Path == "" && (to.Scheme == "" || o.listener.TLS == nil) {
		return false // the route only tidies up some URLs, and this URL needs no change
	}
	isHostKnown := slices.Contains(skipped.Config.Match.Host, o.host) || to.Host == o.host
	return !slices.ContainsFunc(s.router.Rules, func(other *route.Rule) bool {
		s.steps--
		if other == skipped || !other.IsOn(o.listener.Name) {
			return false
		}
		why := other.Mismatch(o.session, o.authority)
		return !(why == "host" && isHostKnown || why == "path" && to.Path == o.path)
	})
}

// redirects reports whether a route sends a redirect that the search can follow. Routes that also set a cookie do not
// count, because the cookie might make the browser's next request match a different route.
func redirects(rule *route.Rule) bool {
	if rule == nil || rule.Config.Redirect == nil && fixedLocation(rule.Config.Respond) == "" {
		return false
	}
	return !slices.ContainsFunc(rule.Config.Filters, func(f config.FilterSpec) bool {
		return strings.Contains(strings.ToLower(f.Settings()), "set-cookie")
	})
}

func fixedLocation(r *config.Respond) (location string) {
	if r == nil || r.Status/100 != 3 {
		return ""
	}
	for name, value := range r.Headers {
		switch strings.ToLower(name) {
		case "set-cookie":
			return ""
		case "location":
			location = value
		}
	}
	return location
}

// redirected returns the request that a browser would send after the redirect in o. ok is false if there is no redirect
// to follow, or if it is unclear which listener would get the new request.
func (s *search) redirected(o outcome) (next request, ok bool) {
	if !redirects(o.rule) || o.method != "GET" { // a browser may change other methods
		return next, false
	}
	to, err := url.Parse(fixedLocation(o.rule.Config.Respond))
	if r := o.rule.Config.Redirect; r != nil {
		host, target, invalid := o.rule.RedirectOf(o.session)
		if invalid != nil {
			return next, false
		}
		to, err = url.Parse(cmp.Or(r.Scheme, o.session.Scheme()) + "://" + host + target)
	}
	if err != nil {
		return next, false
	}
	next = o.request
	next.host, next.path, next.query = cmp.Or(to.Host, o.host), cmp.Or(to.EscapedPath(), "/"), strings.TrimSuffix("?"+to.RawQuery, "?")
	if scheme := cmp.Or(to.Scheme, o.session.Scheme()); to.Host != "" || scheme != o.session.Scheme() {
		next.host, next.serverName = cmp.Or(to.Host, o.authority.Name), ""
		next.listener = s.listenerFor(scheme, to.Port())
	}
	return next, next.listener != nil
}

// listenerFor returns the listener that serves a URL's scheme and port, or nil.
//
// A container or a firewall often maps the default port to another one, such as 443 to 8443. So if a scheme has only
// one listener, a URL without a port is assumed to reach that listener.
func (s *search) listenerFor(scheme, port string) *config.Listener {
	all := slices.DeleteFunc(slices.Clone(s.listeners), func(l *config.Listener) bool { return string(l.Protocol) != scheme })
	if port != "" || len(all) > 1 {
		port = cmp.Or(port, fmt.Sprint(urlpath.DefaultPort(scheme)))
		all = slices.DeleteFunc(all, func(l *config.Listener) bool { return fmt.Sprint(l.Bind.Port()) != port })
	}
	// If several listeners fit, DNS decides which one gets the request, so the answer is unknown here.
	if len(all) == 0 || all[0].WrittenName() != all[len(all)-1].WrittenName() {
		return nil
	}
	return all[0]
}
