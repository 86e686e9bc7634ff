package clientip

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

// Cleaner removes forged header fields from requests. Backends trust certain fields, such as X-Forwarded-For, because
// only a proxy or a filter should set them. The Cleaner runs once per request, before routing, so later code need not
// check for forgery. Its rules are the same on all routes, because fallbacks, mirrors and filters can lead from any
// route to any backend.
type Cleaner struct {
	Proxies *Proxies
	// KeepsUnderscores is proxy_headers.underscores; see withoutImitations.
	KeepsUnderscores bool

	identity, fromProxy nameSet
	// guarded holds the fields that may come either from a filter or from the client, such as Authorization.
	// Cleaner.Head keeps them, and the engine later decides which backends may receive them.
	guarded   nameSet
	listeners map[string]discarded
}

// discarded lists the header fields that a listener's filters overwrite.
type discarded struct {
	names, except nameSet
	patterns      httpfield.Globs
}

func (d *discarded) has(name string) bool {
	isListed := d.names.has(name) || d.patterns != nil && d.patterns.Matches(name)
	return isListed && !d.except.has(name)
}

// Discard registers fields to remove from a listener's requests, because one of its filters overwrites them. The
// patterns may contain wildcards. Fields listed in `except` are kept, because the filter reads them.
func (c *Cleaner) Discard(listener string, patterns, except []string) {
	if len(patterns)+len(except) == 0 {
		return
	}
	d := c.listeners[listener]
	for _, p := range patterns {
		if strings.Contains(p, "*") {
			d.patterns = append(d.patterns, httpfield.NewGlobs([]string{p})...)
		} else {
			d.names.add(p)
		}
	}
	for _, name := range except {
		d.except.add(name)
	}
	if c.listeners == nil {
		c.listeners = map[string]discarded{}
	}
	c.listeners[listener] = d
}

// Reserve registers the header fields that a filter sets, so that clients cannot forge them. The fields in fromProxy
// are then accepted only from trusted proxies. The fields in `identity` are accepted from nobody.
//
// Some identity fields, such as Authorization, are a normal part of a client's request. Cleaner.Head does not remove
// those.
func (c *Cleaner) Reserve(identity, fromProxy []string) {
	for _, name := range identity {
		if httpfield.BelongsToClient(name) {
			c.guarded.add(name)
		} else {
			c.identity.add(name)
		}
	}
	for _, name := range fromProxy {
		c.fromProxy.add(name)
	}
}

// Head cleans a request's header fields in place. It removes those that this peer must not send to this listener.
func (c *Cleaner) Head(listener string, peer netip.Addr, h []h1.Field) []h1.Field {
	h = c.withoutImitations(peer, h)
	if d, ok := c.listeners[listener]; ok {
		h = slices.DeleteFunc(h, func(f h1.Field) bool {
			return d.has(f.Name) && !c.isReserved(f.Name) && !httpfield.BelongsToClient(f.Name)
		})
	}
	for i := range h {
		if !c.isReserved(h[i].Name) {
			continue
		}
		trusted := c.Proxies.Contains(peer)
		rest := slices.DeleteFunc(h[i:], func(f h1.Field) bool { return c.isReserved(f.Name) && !(trusted && c.proxyMaySend(f.Name)) })
		// These two fields hold a single value, so keep only the last of each. If the proxy appended its own field, any
		// earlier one came from the proxy's client.
		return h[:i+len(keepLast(keepLast(rest, "x-forwarded-proto"), "x-forwarded-host"))]
	}
	return h
}

// Trailers removes all reserved fields from a request's trailers, in place, because some backends merge trailers into
// the headers. Trusted proxies get no exception, since they forward their clients' trailers.
func (c *Cleaner) Trailers(peer netip.Addr, h []h1.Field) []h1.Field {
	return slices.DeleteFunc(c.withoutImitations(peer, h), func(f h1.Field) bool { return c.isReserved(f.Name) || c.guarded.has(f.Name) })
}

// IsIdentity reports whether the field is reserved for filters. If a cleaned request has such a field, a filter has set
// it.
func (c *Cleaner) IsIdentity(name string) bool { return c.identity.has(name) }

// Reserved returns the fields that Head removes because of Reserve, each list in lower case and sorted.
func (c *Cleaner) Reserved() (identity, fromProxy []string) {
	return c.identity.sorted(), c.fromProxy.sorted()
}

func (c *Cleaner) isReserved(name string) bool {
	isWellKnown := httpfield.IsForwarded(name) || httpfield.IsFromProxy(name)
	isSetByFilter := c.identity.has(name) || c.fromProxy.has(name)
	reportsClient := c.Proxies.HasHeader() && httpfield.SameName(name, c.Proxies.Header)
	return isWellKnown || isSetByFilter || reportsClient
}

// proxyMaySend reports whether a reserved field is accepted from a trusted proxy. The danger is that the proxy has
// merely passed the field on from its own client. So unusual spellings, such as X_Forwarded_For, are refused. If the
// proxy reports the client's address in a custom field, X-Forwarded-For and Forwarded are refused too.
func (c *Cleaner) proxyMaySend(name string) bool {
	switch p := c.Proxies; {
	case c.identity.has(name):
		return false
	case httpfield.SameName(name, p.Header):
		return httpfield.EqualFold(name, p.Header)
	case p.HasHeader() && (httpfield.EqualFold(name, forwardedFor) || httpfield.EqualFold(name, "forwarded")):
		return false
	}
	return httpfield.IsPlainName(name)
}

// keepLast removes all but the last occurrence of the named field, in place.
func keepLast(h []h1.Field, name string) []h1.Field {
	for i := len(h) - 1; i > 0; i-- {
		if httpfield.EqualFold(h[i].Name, name) {
			return append(httpfield.Without(h[:i], name), h[i:]...)
		}
	}
	return h
}

// nameSet is a set of field names, indexed by length. A lookup matches any spelling of a name.
type nameSet [][]string

func (s *nameSet) add(name string) {
	for len(*s) <= len(name) {
		*s = append(*s, nil)
	}
	if !s.has(name) {
		(*s)[len(name)] = append((*s)[len(name)], name)
	}
}

func (s nameSet) has(name string) bool {
	return len(name) < len(s) && slices.ContainsFunc(s[len(name)], func(one string) bool { return httpfield.SameName(name, one) })
}

func (s nameSet) sorted() []string {
	names := slices.Concat(s...)
	for i, name := range names {
		names[i] = strings.ToLower(name)
	}
	slices.Sort(names)
	return names
}
