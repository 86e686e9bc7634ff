package config

import (
	"net/netip"
	"slices"
	"strings"
)

func (v *validator) listeners() {
	for _, l := range v.config.Listeners {
		v.listenerTLS(l)
		v.listenerPools(l)
		v.verifiedNames(l)
		v.listenerSettings(l)
		v.listenerFilters(l)
		v.certificateSources(l)
		v.timeout(&l.Timeout)
	}
}

func (v *validator) listenerFilters(l *Listener) {
	// Check the roles below only if v.filters finds no errors, because a filter with invalid settings declares no
	// roles.
	before := len(v.errs)
	v.filters(l.Filters, nil)
	if valid := len(v.errs) == before; !l.Protocol.HasRoutes() {
		for _, f := range l.Filters {
			if valid && f.checked && !f.role.Has(Connects) {
				v.errorNode(f.place, CodeOtherSetting, "for connections, use access, or rate_limit without by, over and wait",
					"%s applies only to requests; listener %q has protocol %s", f.Name, l.Name, l.Protocol)
			} else if valid && picks(f) {
				v.errorNode(f.place, CodeOtherSetting, "remove Pick; the listener's pool selects the backend of a connection",
					"the Pick phase of %s applies only to requests; listener %q has protocol %s", f.Name, l.Name, l.Protocol)
			}
			for m := range f.matches {
				if m.NeedsRequest() {
					v.errorf(m, CodeOtherSetting, "keep only client",
						"this condition applies only to requests; listener %q has protocol %s", l.Name, l.Protocol)
				}
			}
		}
		return
	}
	if at := slices.IndexFunc(l.Filters, isCache); at >= 0 {
		v.errorNode(l.Filters[at].place, CodeFilterOrder, "move it to the routes whose responses it stores",
			"on a listener, %s would respond before the filters of a route can reject the client", l.Filters[at].Name)
	}
}

// listenersBeforeCaches checks that each listener's filters can precede the caches of its routes. A filter's phases or
// its placeholders may prevent that. The check covers all routes, even those reused from the previous
// configuration. For each listener, it stops at the first route with a conflict.
func (v *validator) listenersBeforeCaches() {
	for _, l := range v.config.Listeners {
		if !slices.ContainsFunc(l.Filters, func(f FilterSpec) bool { return len(f.templates) > 0 || f.problemBeforeCache() != "" }) {
			continue
		}
		for _, r := range v.config.Routes {
			if at := slices.IndexFunc(r.Filters, isCache); at >= 0 && r.Match.takes(l) && !v.fitsCache(l, r, r.Filters[at].keyed) {
				break
			}
		}
	}
}

func (v *validator) fitsCache(l *Listener, r *Route, keyed []string) bool {
	for _, f := range l.Filters {
		if problem := f.problemBeforeCache(); problem != "" {
			v.errorNode(f.place, CodeFilterOrder, "move it to the routes",
				"the route in line %s has a cache: %s", LineIn(r.File, r.Line), problem)
			return false
		}
		for _, t := range f.templates {
			if problem, hint := t.CacheProblem(keyed, false); problem != "" {
				v.errorNode(t.at, CodeFilterOrder, hint, "the route in line %s has a cache: %s", LineIn(r.File, r.Line), problem)
				return false
			}
		}
	}
	return true
}

// certificateSources requires certificates or a filter that supplies them. It must run after the filters have been
// checked.
func (v *validator) certificateSources(l *Listener) {
	isSupplied := v.options.Filters == nil && len(l.Filters) > 0
	for _, f := range l.Filters {
		if !f.role.Has(Certifies) {
			continue
		}
		isSupplied = true
		switch {
		case l.TLS == nil:
			v.errorNode(f.place, CodeTLSNeeded, "write protocol: https and tls: {}",
				"%s supplies certificates, but listener %q has no tls", f.Name, l.Name)
		case f.IsConditional():
			v.errorNode(f.place, CodeOtherSetting, "remove when and unless",
				"%s supplies certificates during the handshake, before there is a request to test its conditions on", f.Name)
		}
	}
	if l.TLS != nil && !v.has(&l.TLS.Certificates) && !isSupplied {
		v.errorf(&l.TLS, CodeMissing, "", "certificates is missing")
	}
}

func (v *validator) listenerTLS(l *Listener) {
	secure := l.Protocol == ListenHTTPS || l.Protocol == ListenTLS
	switch {
	case l.Protocol == ListenTLS && !v.has(&l.TLS) && v.has(&l.Passthrough): // the listener decrypts nothing
		if v.has(&l.ServerNames) {
			v.errorf(&l.ServerNames, CodeTLSNeeded, "add tls with certificates, or write passthrough",
				"server_names selects pools for decrypted connections, and listener %q has no tls", l.Name)
		}
	case secure && !v.has(&l.TLS):
		v.errorf(&l.Name, CodeTLSNeeded, "add tls with certificates", "listener %q has protocol %s but no tls", l.Name, l.Protocol)
	case !secure && v.has(&l.TLS):
		v.errorf(&l.TLS, CodeTLSRefused, "write protocol: https, or tls for other protocols",
			"listener %q has tls, but its protocol is %s", l.Name, l.Protocol)
	}
	v.http3(l)
	if l.TLS == nil {
		return
	}
	for i := range l.TLS.Certificates {
		v.certificate(&l.TLS.Certificates[i])
	}
	for _, at := range []any{&l.TLS.ClientAuth, &l.TLS.ClientCRL, &l.TLS.ClientUsageExempt} {
		appliesToNames := at == any(&l.TLS.ClientUsageExempt) && len(l.TLS.Names) > 0
		if v.has(at) && l.TLS.ClientCA == "" && !appliesToNames {
			v.errorf(at, CodeOtherSetting, "add client_ca", "without client_ca, listener %q requests no client certificates", l.Name)
		}
	}
	for i, name := range l.TLS.ClientUsageExempt {
		domain, isWildcard := strings.CutPrefix(strings.ToLower(name), "*.")
		if !IsDomain(domain) || isWildcard && !strings.Contains(domain, ".") {
			v.errorf(&l.TLS.ClientUsageExempt[i], CodeText, "list each name as its certificate has it, such as api.partner.example",
				"%q is not a DNS name of a certificate", name)
		}
	}
	if l.Protocol == ListenHTTPS && v.has(&l.TLS.ALPN) {
		v.errorf(&l.TLS.ALPN, CodeOtherSetting, "", "alpn is for protocol tls; https always offers h2 and http/1.1")
	}
	if slices.Contains(l.TLS.ALPN, "postgresql") && (len(l.TLS.ALPN) > 1 || v.has(&l.Passthrough)) {
		v.errorf(&l.TLS.ALPN, CodeOtherSetting, "give it a listener of its own; with protocol: tcp, the servers terminate TLS",
			"postgresql negotiates TLS in its own way, so it cannot share a listener with other protocols or passthrough")
	}
	for i, name := range l.TLS.ALPN {
		if name == "" || len(name) > 255 {
			v.errorf(&l.TLS.ALPN[i], CodeText, "", "the name of a protocol has 1 to 255 bytes, not %d", len(name))
		}
	}
}

// http3 reports listeners that cannot serve HTTP/3.
func (v *validator) http3(l *Listener) {
	switch {
	case !l.HTTP3 && l.QUIC != nil:
		v.errorf(&l.QUIC, CodeOtherSetting, "add http3: true, or remove quic",
			"quic is for HTTP/3, which listener %q does not serve", l.Name)
	case !l.HTTP3:
	case l.Protocol != ListenHTTPS:
		v.errorf(&l.HTTP3, CodeOtherSetting, "write protocol: https",
			"http3 is for protocol https; listener %q has protocol %s", l.Name, l.Protocol)
	case l.ProxyProtocol != nil:
		v.errorf(&l.HTTP3, CodeOtherSetting, "remove http3, or add a listener without proxy_protocol for it",
			"listener %q expects PROXY headers, and HTTP/3 has none: "+
				"load balancers in front cannot report the address of a client over QUIC", l.Name)
	}
}

// listenerPools checks the pools that a listener names.
func (v *validator) listenerPools(l *Listener) {
	if l.Protocol != ListenHTTPS && l.Protocol != ListenTLS && v.has(&l.Passthrough) {
		v.errorf(&l.Passthrough, CodeListenerPool, "write protocol: tls",
			"passthrough is for protocols https and tls; listener %q has protocol %s", l.Name, l.Protocol)
	} else {
		v.serverNames(l, &l.Passthrough, true)
	}
	switch {
	case l.Protocol.HasRoutes() && v.has(&l.Pool):
		v.errorf(&l.Pool, CodeListenerPool, "name it in a route",
			"listener %q has protocol %s; only tcp and tls listeners name a pool", l.Name, l.Protocol)
	case l.Protocol != ListenTLS && v.has(&l.ServerNames):
		v.errorf(&l.ServerNames, CodeListenerPool, "", "server_names is for protocol tls; listener %q has protocol %s", l.Name, l.Protocol)
	case !l.Protocol.HasRoutes() && !v.has(&l.Pool) && !v.has(&l.ServerNames) && !v.has(&l.Passthrough):
		v.errorf(&l.Name, CodeListenerPool, "add pool", "listener %q has protocol %s but no pool", l.Name, l.Protocol)
	case !l.Protocol.HasRoutes():
		if v.has(&l.Pool) {
			v.streamPool(l, &l.Pool, l.Protocol == ListenTLS && l.TLS == nil)
		}
		v.serverNames(l, &l.ServerNames, false)
	}
}

// streamPool checks a pool that receives the byte streams of a listener, and the pool's fallbacks.
func (v *validator) streamPool(l *Listener, name *string, passthrough bool) {
	v.poolExists(name, *name, "listener")
	const withoutTLS = "use a pool without tls; with check: { tls: true } its checks still use TLS"
	for p := range v.withFallbacks(*name) {
		switch {
		case p.TLS == nil:
			continue
		case passthrough:
			v.errorf(name, CodeListenerPool, withoutTLS,
				"listener %q passes the TLS of its clients through, and pool %q would encrypt it again", l.Name, p.Name)
		case l.ServesPostgres() || p.Check != nil && (p.Check.Postgres != nil || p.Check.MySQL != nil):
			v.errorf(name, CodeListenerPool, withoutTLS,
				"listener %q would begin TLS to pool %q at once, but PostgreSQL and MySQL negotiate it in their own protocols",
				l.Name, p.Name)
		case p.TLS.NamedByHost():
			v.errorf(name, CodeServerName, "use a pool with a fixed tls.server_name",
				"pool %q takes its server name from the request's host, but listener %q has no requests", p.Name, l.Name)
		default:
			continue
		}
		return
	}
}

// serverNames checks a map from server names to pools. It also converts the names to the form in which they are
// compared: lower case, without a trailing dot.
func (v *validator) serverNames(l *Listener, pools *map[string]string, passthrough bool) {
	if len(*pools) == 0 {
		return
	}
	byName := make(map[string]string, len(*pools))
	at := v.places[pools]
	entries, _ := newDecoder(at.doc, nil).entries(at.node, field{}) // the decoder has already reported any errors
	slices.SortFunc(entries, func(a, b entry) int { return strings.Compare(a.key, b.key) })
	for _, e := range entries {
		name, pool := e.key, (*pools)[e.key]
		v.places[&name], v.places[&pool] = Node{at.doc, e.node.Key}, Node{at.doc, e.node.Value}
		if _, err := netip.ParseAddr(strings.Trim(name, "[]")); err == nil {
			v.errorf(&name, CodeMatch, "", "%q is an address: clients send only names (RFC 6066, section 3)", name)
			continue
		}
		v.host(&name)
		v.streamPool(l, &pool, passthrough)
		if _, twice := byName[name]; twice {
			v.errorf(&name, CodeDuplicate, "", "%q appears twice", name)
		}
		byName[name] = pool
	}
	*pools = byName
}

// listenerSettings reports settings that have no effect for the protocol.
func (v *validator) listenerSettings(l *Listener) {
	stream := !l.Protocol.HasRoutes()
	switch {
	case stream && v.has(&l.Normalize):
		v.errorf(&l.Normalize, CodeOtherSetting, "", "listener %q has protocol %s, which has no paths to normalize", l.Name, l.Protocol)
	case stream && v.has(&l.Timeout):
		v.errorf(&l.Timeout, CodeOtherSetting, "write idle_timeout",
			"timeout applies only to requests; listener %q has protocol %s", l.Name, l.Protocol)
	case stream && v.has(&l.EarlyHints):
		v.errorf(&l.EarlyHints, CodeOtherSetting, "", "listener %q has protocol %s, which has no early hints", l.Name, l.Protocol)
	case stream && v.has(&l.HTTP2):
		v.errorf(&l.HTTP2, CodeOtherSetting, "remove http2",
			"http2 is for http and https listeners; listener %q has protocol %s", l.Name, l.Protocol)
	case v.has(&l.Streams) && (stream || !l.HTTP2 && !l.HTTP3):
		v.errorf(&l.Streams, CodeOtherSetting, "remove streams",
			"streams is for HTTP/2 and HTTP/3, which listener %q does not serve", l.Name)
	case v.has(&l.Goaway) && (stream || !l.HTTP2):
		v.errorf(&l.Goaway, CodeOtherSetting, "remove goaway", "goaway is for HTTP/2, which listener %q does not serve", l.Name)
	case stream && v.has(&l.HalfClose):
		v.errorf(&l.HalfClose, CodeOtherSetting,
			"", "half_close applies only to requests; listener %q has protocol %s, which always passes a half-close on", l.Name, l.Protocol)
	case stream && (v.has(&l.KeepaliveTimeout) || v.has(&l.HeadTimeout)):
		v.errorf(&l.Name, CodeOtherSetting, "write idle_timeout",
			"listener %q has no requests, so keepalive_timeout and head_timeout do not apply", l.Name)
	case !stream && v.has(&l.IdleTimeout) && !v.has(&l.Passthrough):
		v.errorf(&l.IdleTimeout, CodeOtherSetting, "write keepalive_timeout, or timeout: { idle, tunnel }",
			"idle_timeout is for tcp and tls listeners; listener %q has protocol %s", l.Name, l.Protocol)
	}
}
