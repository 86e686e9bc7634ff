package route

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/l7"
)

// HTTPS finds the requests that a plain listener must leave to an HTTPS listener. A route applies to all listeners
// unless it names some. So the port that is open for a CA's challenges would otherwise serve a site that demands client
// certificates, or ask for a password in clear text.
//
// An HTTPS never changes. A nil *HTTPS lets the plain listeners serve every request.
type HTTPS struct {
	secure []*Site
	plain  map[string]*Site
	named  []*Site // those in secure that have tls.names
}

// Site is a listener with routes.
type Site struct {
	Config *config.Listener
	Table  *Table
	Roles  []config.Role // of the listener's own filters
	// HasCertificate reports whether an HTTPS listener has a certificate for a host.
	HasCertificate func(host string) bool

	logins []*Condition // see loginsOf
}

// NewHTTPS returns nil if no request can need HTTPS. files holds the files that the listeners' conditions name.
func NewHTTPS(sites []*Site, files *Files) (_ *HTTPS, err error) {
	h, isNeeded := &HTTPS{plain: map[string]*Site{}}, false
	for _, site := range sites {
		if site.logins, err = loginsOf(site.Config.Filters, site.Roles, files); err != nil {
			return nil, err
		}
		isNeeded = isNeeded || site.demandsCertificate("") || site.logins != nil || site.Table.hasLogins
		if site.Config.Protocol == config.ListenHTTPS {
			h.secure = append(h.secure, site)
			if t := site.Config.TLS; t != nil && len(t.Names) > 0 {
				h.named, isNeeded = append(h.named, site), true
			}
		} else {
			h.plain[site.Config.Name] = site
		}
	}
	if !isNeeded || h.secure == nil {
		return nil, nil
	}
	return h, nil
}

// loginsOf returns the conditions of the filters that ask for credentials. An entry is nil if its filter always applies.
func loginsOf(filters []config.FilterSpec, roles []config.Role, files *Files) (all []*Condition, _ error) {
	for i, role := range roles {
		if role.Has(config.Authenticates) {
			c, err := NewCondition(&filters[i], role, files)
			if err != nil {
				return nil, err
			}
			if slices.ContainsFunc(c.Headers(), func(name string) bool { return config.Verifies(filters[:i], name) }) {
				c = nil // whether it applies is known only at its turn
			}
			all = append(all, c)
		}
	}
	return all, nil
}

var (
	errNeedsCertificate = errors.New("this site demands a client certificate; use HTTPS, or name the plain listener in the route's match")
	errNeedsEncryption  = errors.New("this site asks for credentials; use HTTPS, or name the plain listener in the route's match")
)

// Check returns the redirect or the rejection for a request that needs HTTPS, or nil. route is the request's route, or nil.
// isDecrypted is the result of ReportsHTTPS.
func (h *HTTPS) Check(s *l7.Session, host h1.Authority, route *Rule, isDecrypted bool) *l7.Error {
	if h != nil && h.named != nil {
		if e := h.checkVerifiedName(s, host, route); e != nil {
			return e
		}
	}
	if h == nil || s.Request.Scheme != "http" || route != nil && len(route.Config.Match.Listener) > 0 {
		return nil
	}
	plain := h.plain[s.Request.Listener]
	secure, hasCertificate := h.siteFor(s, host.Name)
	if plain == nil || secure == nil || certs.ChallengeToken(s.Request) != "" {
		return nil
	}
	mayRedirect := isPlainThroughout(s, plain.Config)
	// A proxy that nobody has listed would loop too. Its report can be believed, because a liar exposes only its own password.
	protectsLogin := mayRedirect && hasCertificate && (s.Trusted() || !isDecrypted)
	if !protectsLogin && !secure.demandsCertificate(host.Name) {
		return nil
	}
	isServed, asks := secure.try(s, host, route)
	switch needsCertificate := isServed && secure.demandsCertificate(host.Name) && (hasCertificate || !secure.isForeign(route)); {
	case needsCertificate && !mayRedirect:
		return &l7.Error{Status: 403, Source: l7.FromClient, Reason: lb.NeedsHTTPS, Err: errNeedsCertificate}
	case needsCertificate:
		return secure.redirect(s, host, plain.Config, errNeedsCertificate)
	case protectsLogin && (asks || plain.asksForCredentials(s, host, route)):
		return secure.redirect(s, host, plain.Config, errNeedsEncryption)
	}
	return nil
}

// siteFor returns the HTTPS listener that a client would use for a host, or nil. It prefers one with a certificate for
// the host, then one at the address that the client has reached, and then one on port 443.
func (h *HTTPS) siteFor(s *l7.Session, host string) (best *Site, hasCertificate bool) {
	const certified, sameAddress, usualPort = 4, 2, 1
	bestRank := -1
	for _, site := range h.secure {
		if site.Config.Passthrough != nil && site.Config.PassthroughFor(host) != "" {
			continue
		}
		rank, bind := 0, site.Config.Bind
		if site.HasCertificate(host) {
			rank += certified
		}
		if bind.Addr().IsUnspecified() || bind.Addr() == s.Request.Local.Addr().Unmap() {
			rank += sameAddress
		}
		if bind.Port() == urlpath.DefaultPort("https") {
			rank += usualPort
		}
		if rank > bestRank {
			best, bestRank = site, rank
		}
	}
	return best, bestRank >= certified
}

// demandsCertificate reports whether the listener's own client_ca keeps clients from a host. For the hosts in tls.names, see
// checkVerifiedName.
func (site *Site) demandsCertificate(host string) bool {
	t := site.Config.TLS
	return t != nil && t.OwnVerification().IsRequired() && config.ByServerName(t.Names, host) == nil
}

// isForeign reports whether a route belongs to a site without HTTPS: it lists its hosts, and none has a certificate here.
func (site *Site) isForeign(route *Rule) bool {
	hosts := route.Config.Match.Host
	return len(hosts) > 0 && !slices.ContainsFunc(hosts, func(host string) bool {
		return strings.ContainsAny(host, "*~") || site.HasCertificate(canonicalHost(host))
	})
}

// try routes a plain request as if it had come to this HTTPS listener. It reports whether the request would get the content
// that its own route serves, and whether a guard would then ask for credentials.
func (site *Site) try(s *l7.Session, host h1.Authority, own *Rule) (isServed, asks bool) {
	if own == nil || own.Config.IsClosed() {
		return false, false
	}
	req := s.Request
	listener := req.Listener
	req.Listener, req.Scheme, req.ServerName = site.Config.Name, "https", host.Name
	var named Host
	route, _ := site.Table.Select(s, host, site.Config.Normalize, &named) // an ambiguous request counts by its canonical reading
	isServed = route == own || route != nil && site.Table.Pools.overlap(route, own)
	asks = isServed && site.asksForCredentials(s, host, route)
	req.Listener, req.Scheme, req.ServerName = listener, "http", ""
	return isServed, asks
}

func (site *Site) asksForCredentials(s *l7.Session, host h1.Authority, route *Rule) bool {
	applies := func(c *Condition) bool {
		if c == nil {
			return true
		}
		readings := ReadingsOf(s, host, site.Config.Normalize)
		applies, err := c.Applies(&readings)
		return applies || err != nil
	}
	return slices.ContainsFunc(site.logins, applies) || route != nil && slices.ContainsFunc(route.logins, applies)
}

// isPlainThroughout reports whether the client itself has chosen plain HTTP. A proxy in front, even one on this host, may
// have decrypted the request, and would follow a redirect to HTTPS with another plain request.
func isPlainThroughout(s *l7.Session, l *config.Listener) bool {
	if s.Trusted() {
		return httpfield.EqualFold(s.Request.Header.Get("x-forwarded-proto"), "http")
	}
	return l.ProxyProtocol == nil && !s.Request.Client.Addr().Unmap().IsLoopback()
}

// ReportsHTTPS reports whether a plain request says that a proxy has received it by HTTPS. It needs the fields as they have
// arrived, because the cleaner removes these from a peer that is not trusted.
func ReportsHTTPS(r *l7.Request) bool {
	return r.Scheme == "http" && slices.ContainsFunc(r.Header, func(f l7.Field) bool {
		for _, report := range httpsReports {
			if httpfield.EqualFold(f.Name, report.Name) {
				return strings.Contains(strings.ToLower(strings.ReplaceAll(f.Value, `"`, "")), report.Value)
			}
		}
		return false
	})
}

// httpsReports are the fields by which proxies report HTTPS, each with a part of its value, without quotes.
var httpsReports = [...]l7.Field{
	{Name: "x-forwarded-proto", Value: "https"}, {Name: "forwarded", Value: "proto=https"}, {Name: "x-forwarded-scheme", Value: "https"},
	{Name: "x-forwarded-ssl", Value: "on"}, {Name: "front-end-https", Value: "on"}, {Name: "cloudfront-forwarded-proto", Value: "https"},
}

// redirect names this listener's port only if the client has reached the plain listener under that one's own port. Otherwise
// a proxy or a container maps the ports, and the default is the best guess.
func (site *Site) redirect(s *l7.Session, host h1.Authority, plain *config.Listener, why error) *l7.Error {
	location, port := "https://"+host.Name, site.Config.Bind.Port()
	isMapped := s.Trusted() || urlpath.PortOf(host, "http") != cmp.Or(plain.Bind.Port(), s.Request.Local.Port())
	if !isMapped && port != 0 && port != urlpath.DefaultPort("https") {
		location += ":" + strconv.Itoa(int(port))
	}
	if strings.HasPrefix(s.Request.Target, "/") { // not for OPTIONS *
		location += s.Request.Target
	}
	return &l7.Error{
		Status: 308, Source: l7.FromClient, Reason: lb.NeedsHTTPS, Err: why, Header: l7.Header{{Name: "Location", Value: location}},
	}
}
