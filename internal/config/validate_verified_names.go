package config

import (
	"net/netip"
	"strings"
)

// verifiedNames checks tls.names, and converts the names to the form in which they are compared. It must run after
// listenerPools.
func (v *validator) verifiedNames(l *Listener) {
	if l.TLS == nil || len(l.TLS.Names) == 0 {
		return
	}
	byName, places := map[string]*ClientVerification{}, map[string]Node{}
	for _, written := range keys(l.TLS.Names) {
		at, name := v.keyAt(&l.TLS.Names, written), strings.ToLower(strings.TrimSuffix(written, "."))
		domain := strings.TrimPrefix(name, "*.")
		_, notAddress := netip.ParseAddr(domain)
		switch clients := l.TLS.Names[written]; {
		case notAddress == nil || !isHostPattern(domain):
			v.errorNode(at, CodeMatch, "write a name such as partners.example or *.b2b.example", "%q is not a server name", written)
		case clients == nil || clients.ClientCA == "":
			v.errorNode(at, CodeMissing, "add client_ca", "%q has no CA for its clients", written)
		case byName[name] != nil:
			v.errorNode(at, CodeDuplicate, "", "%q appears twice", name)
		case ByServerName(l.Passthrough, name) != "":
			v.errorNode(at, CodeOtherSetting, "remove it from one of the two",
				"%q is also in passthrough, so lbd would not see its client certificates", name)
		default:
			byName[name], places[name] = clients, at
		}
	}
	l.TLS.Names = byName
	for _, name := range keys(byName) {
		if pool := l.PoolFor(name); byName[name].IsRequired() && l.servesAnybody(pool) {
			v.errorNode(places[name], CodeListenerPool, "give the name a pool of its own in server_names",
				"clients without a certificate reach pool %q too, by sending another server name than %q", pool, name)
		}
	}
}

// servesAnybody reports whether a listener without routes sends clients to a pool without asking for a certificate.
func (l *Listener) servesAnybody(pool string) bool {
	if pool == "" || l.Protocol.HasRoutes() || l.TLS.ClientCA != "" {
		return false
	}
	for name, other := range l.ServerNames {
		if other == pool && !l.TLS.AsksForCertificate(name) {
			return true
		}
	}
	return pool == l.Pool
}
