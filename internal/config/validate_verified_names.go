package config

import (
	"cmp"
	"net/netip"
	"slices"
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
	open := l.openPools()
	for _, name := range keys(byName) {
		if pool := open[byName[name]]; pool != "" {
			v.errorNode(places[name], CodeListenerPool, "give the name a pool of its own in server_names",
				"clients without a certificate reach pool %q too, by sending another server name than %q", pool, name)
		}
	}
}

// openPools returns the entries of tls.names that demand a certificate in vain, each with a pool that its clients share with
// clients who have none. A listener with routes has no such entries.
func (l *Listener) openPools() map[*ClientVerification]string {
	if l.Protocol.HasRoutes() {
		return nil
	}
	// Any other name is treated like one of these.
	names := slices.Concat([]string{""}, keys(l.TLS.Names), keys(l.ServerNames))
	isOpen := map[string]bool{}
	for _, name := range names {
		if !cmp.Or(ByServerName(l.TLS.Names, name), l.TLS.OwnVerification()).IsRequired() {
			isOpen[l.PoolFor(name)] = true
		}
	}
	pools := map[*ClientVerification]string{}
	for _, name := range names {
		if clients, pool := ByServerName(l.TLS.Names, name), l.PoolFor(name); clients.IsRequired() && pool != "" && isOpen[pool] {
			pools[clients] = pool
		}
	}
	return pools
}
