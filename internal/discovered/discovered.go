// Package discovered merges backends found through DNS or a registry into the configuration, so that the proxy and the
// health checks can treat them like configured backends. Discovered backends change far more often than the
// configuration, so they are sent to the workers and saved to disk separately. Registered backends travel with them.
// Each receiver does the merge itself:
//
//	found, err := cache.Decode(message)
//	effective := cache.Merge(configured, found)
package discovered

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// Cache converts lists of discovered backends. Each method reuses the results of its last call
// for unchanged lists, so callers must change neither arguments nor results. The zero value is ready
// for use by one goroutine at a time.
type Cache struct {
	merged  map[mergeKey]derived[*config.Pool]
	encoded map[string]derived[[]byte]
	decoded map[string]decodedLine // keyed by the text of the line
}

// mergeKey holds the inputs for merging one pool, apart from the list of discovered backends.
type mergeKey struct {
	pool     *config.Pool // the pool as configured
	prefers6 bool
	// isSteered is set if an L4 service uses the pool. Unlike the proxy, a service cannot try a backend's IPv6 address
	// when the IPv4 address fails.
	isSteered bool
}

// derived is a result, and the list that it was computed from.
type derived[T any] struct {
	from   []config.Backend
	result T
}

type decodedLine struct {
	text  string
	lists map[string][]config.Backend
}

// Merge returns a copy of c with the discovered backends added to each pool. The map `found` is keyed by pool name. If
// a backend is both configured and discovered, its configured settings apply. A backend that is configured by host name
// is replaced by the addresses of that name.
//
// If a pool has not changed since the last call, Merge returns the same *Pool again. Health checks and workers compare
// these pointers to detect changes.
func (f *Cache) Merge(c *config.Config, found map[string][]config.Backend) *config.Config {
	last := f.merged
	f.merged = make(map[mergeKey]derived[*config.Pool], len(found))
	if len(found) == 0 && !slices.ContainsFunc(c.Pools, func(p *config.Pool) bool { return p.Names != nil }) {
		return c
	}
	with := *c
	with.Pools = slices.Clone(c.Pools)
	for i, p := range c.Pools {
		mayBeDualStack := p.Names != nil || p.Discover != nil && p.Discover.Kubernetes != nil
		key := mergeKey{p, mayBeDualStack && needsIPv6(c, p),
			mayBeDualStack && slices.ContainsFunc(c.Services, func(s *config.Service) bool { return s.Pool == p.Name })}
		list, d := found[p.Name], last[key]
		if p.Names == nil && (p.ListsAllBackends() || len(list) == 0) {
			continue
		}
		if d.result == nil || !slices.Equal(d.from, list) {
			d = derived[*config.Pool]{list, withFound(key, list)}
		}
		with.Pools[i], f.merged[key] = d.result, d
	}
	return &with
}

// needsIPv6 reports whether a pool should use the IPv6 addresses of its dual-stack servers. It should if all services that
// use the pool have IPv6 VIPs, and at least one of them uses NAT.
func needsIPv6(c *config.Config, p *config.Pool) (needs bool) {
	for _, s := range c.Services {
		if s.Pool != p.Name {
			continue
		}
		if s.Bind.Addr().Unmap().Is4() {
			return false
		}
		needs = needs || s.IsNAT()
	}
	return needs
}

// withFound returns a copy of the pool in which each address appears once.
func withFound(key mergeKey, found []config.Backend) *config.Pool {
	p := key.pool
	byName := make(map[string][]config.Backend, len(p.Names))
	for _, name := range p.Names {
		byName[name] = nil
	}
	for _, b := range found {
		if b.Name != "" {
			byName[b.Name] = append(byName[b.Name], b)
		}
	}
	known := make(map[string]bool, len(p.Backends)+len(found))
	for _, b := range p.Backends {
		known[b.Address] = true
	}
	with := *p
	with.Backends = make([]*config.Backend, 0, len(p.Backends)+len(found))
	add := func(b config.Backend) {
		if !known[b.Address] {
			known[b.Address], with.Backends = true, append(with.Backends, &b)
		}
	}
	entries, stop := beforeUnanswered(p, byName)
	for _, entry := range entries {
		resolved, isName := byName[entry.Address]
		if !isName {
			with.Backends = append(with.Backends, entry)
		}
		addresses := ofOneVersion(resolved, p.Bind, key.prefers6)
		for _, address := range addresses {
			b := *entry
			if len(addresses) == 1 && len(resolved) > 1 && key.triesBothVersions() { // one server with both IPv4 and IPv6
				second, _ := netip.ParseAddrPort(ofOneVersion(resolved, p.Bind, true)[0])
				b.IPv6 = second.Addr()
			}
			b.Name, b.Address = entry.Address, address
			add(b)
		}
	}
	for _, b := range found {
		b.Found = true
		if b.Name == "" && (stop == nil || stop.Backup && !b.Backup) {
			add(key.chooseVersion(b))
		}
	}
	return &with
}

// triesBothVersions reports whether a backend's IPv6 address can be tried when its IPv4 address fails.
func (k mergeKey) triesBothVersions() bool { return !k.pool.Bind.IsValid() && !k.isSteered }

// chooseVersion keeps one address of a backend for which a source has found both IP versions, unless the pool can try both.
func (k mergeKey) chooseVersion(b config.Backend) config.Backend {
	if !b.IPv6.IsValid() || k.triesBothVersions() {
		return b
	}
	first, _ := netip.ParseAddrPort(b.Address) // such a backend has an IPv4 address
	if takesIPv6(k.pool.Bind, k.prefers6) {
		b.Address = netip.AddrPortFrom(b.IPv6, first.Port()).String()
	}
	b.IPv6 = netip.Addr{}
	return b
}

// takesIPv6 reports whether a pool uses the IPv6 address of a dual-stack server. The pool's bind address decides, if it has one.
func takesIPv6(bind netip.Addr, prefers6 bool) bool {
	return bind.Unmap().Is6() || !bind.IsValid() && prefers6
}

// A host name whose DNS lookups got no answer is represented by a Backend without an address. That backend's Name is
// this prefix followed by the host name.
const unanswered = "?"

// Unanswered returns a placeholder entry for a host name that this node could not look up. With "balance: first", Merge
// then omits all backends that come after the name in failover order. This node must not fail over to them, because
// other nodes may have resolved the name and still be writing to its server.
func Unanswered(name string) config.Backend { return config.Backend{Name: unanswered + name} }

// beforeUnanswered goes through a pool's backends in failover order, and stops at the first host name whose DNS lookup
// got no answer. It returns the backends before that point, and the backend at which it stopped. If all lookups were
// answered, it returns all backends and nil.
func beforeUnanswered(p *config.Pool, byName map[string][]config.Backend) (entries []*config.Backend, stop *config.Backend) {
	for _, backup := range []bool{false, true} {
		for at, name := range p.Backends {
			if name.Backup != backup || name.Weight == 0 || byName[unanswered+name.Address] == nil {
				continue
			}
			for i, b := range p.Backends {
				if b.Backup == backup && i < at || backup && !b.Backup {
					entries = append(entries, b)
				}
			}
			return entries, name
		}
	}
	return p.Backends, nil
}

// ofOneVersion returns only the IPv4 or only the IPv6 addresses of a name, because a dual-stack server would otherwise
// count twice. It takes the IP version of the pool's bind address. Without a bind address it prefers IPv4, unless
// prefers6 is set.
func ofOneVersion(resolved []config.Backend, bind netip.Addr, prefers6 bool) []string {
	var v4, v6 []string
	for _, b := range resolved {
		if strings.HasPrefix(b.Address, "[") {
			v6 = append(v6, b.Address)
		} else {
			v4 = append(v4, b.Address)
		}
	}
	if takesIPv6(bind, v4 == nil || prefers6 && v6 != nil) {
		return v6
	}
	return v4
}

// Collect returns a pool's discovered backends, in the form that Merge and Encode expect. The lookup function returns
// the latest backends found for a DNS name or another discovery source.
func Collect(p *config.Pool, lookup func(config.Discovery) []config.Backend) []config.Backend {
	var all []config.Backend
	for _, name := range p.Names {
		for _, b := range lookup(config.Discovery{DNS: name}) {
			all = append(all, config.Backend{Address: b.Address, Name: name})
		}
	}
	switch {
	case p.Discover == nil:
		return all
	case all == nil:
		return lookup(*p.Discover) // not copied, because it may be long
	}
	return append(all, lookup(*p.Discover)...)
}

// Encode returns the content of config.FoundFile: a JSON object with a line for each list, sorted by name.
func (f *Cache) Encode(found map[string][]config.Backend) []byte {
	last := f.encoded
	f.encoded = make(map[string]derived[[]byte], len(found))
	pieces := [][]byte{[]byte("{")}
	for i, name := range slices.Sorted(maps.Keys(found)) {
		d, known := last[name]
		if !known || !slices.Equal(d.from, found[name]) {
			object, _ := json.Marshal(map[string][]config.Backend{name: found[name]}) // cannot fail
			d = derived[[]byte]{found[name], object[1 : len(object)-1]}
		}
		if i > 0 {
			pieces = append(pieces, foundSeparator)
		}
		f.encoded[name], pieces = d, append(pieces, d.result)
	}
	return bytes.Join(append(pieces, []byte("}")), nil)
}

var foundSeparator = []byte("\n,")

// Decode reads the output of Encode. An empty text has no backends.
func (f *Cache) Decode(text []byte) (map[string][]config.Backend, error) {
	last := f.decoded
	f.decoded = make(map[string]decodedLine, len(last))
	if len(text) == 0 {
		return nil, nil
	}
	found := make(map[string][]config.Backend, len(last))
	for line := range bytes.SplitSeq(bytes.Trim(text, "{}"), foundSeparator) {
		d, known := last[string(line)]
		if !known {
			d.text = string(line)
			if err := json.Unmarshal(fmt.Appendf(nil, "{%s}", line), &d.lists); err != nil {
				return nil, fmt.Errorf("read the backends that were found: %w", err)
			}
		}
		f.decoded[d.text] = d
		maps.Copy(found, d.lists)
	}
	return found, nil
}
