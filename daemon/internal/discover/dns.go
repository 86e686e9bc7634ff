package discover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/internal/config"
)

// These settings apply to the DNS queries that this package sends itself, for SRV records and for sources that name
// their own servers. The package sends its own queries because the standard library does not expose TTLs or additional
// records.
const (
	resolvConf = "/etc/resolv.conf"
	tryTime    = 2 * time.Second
	tries      = 2 // per server
)

// resolver queries DNS servers one after the other, until one responds.
type resolver struct {
	servers []string
	search  func(name string) []string // returns the fully qualified names to try
}

// newResolver returns a resolver for the given servers, or else for the servers in /etc/resolv.conf. That file may
// change, so each lookup calls newResolver again.
func newResolver(servers []netip.AddrPort) (*resolver, error) {
	if len(servers) > 0 {
		r := &resolver{search: func(name string) []string { return []string{dns.Fqdn(name)} }}
		for _, s := range servers {
			r.servers = append(r.servers, s.String())
		}
		return r, nil
	}
	c, err := dns.ClientConfigFromFile(resolvConf)
	if err != nil {
		return nil, err
	}
	r := &resolver{search: c.NameList}
	for _, s := range c.Servers {
		r.servers = append(r.servers, net.JoinHostPort(s, c.Port))
	}
	if len(r.servers) == 0 {
		return nil, fmt.Errorf("%s lists no name server", resolvConf)
	}
	return r, nil
}

// reply holds the records of the requested type, their remaining TTL, and the additional records.
type reply struct {
	records []dns.RR
	good    time.Duration
	extra   []dns.RR
}

// ask looks up name with each DNS search domain in turn, and returns the first records of the requested type that it
// finds.
func (r *resolver) ask(ctx context.Context, name string, kind uint16) (reply, error) {
	var missing error
	for _, full := range r.search(name) {
		found, err := r.lookup(ctx, full, kind)
		if err == nil || !isMissing(err) {
			return found, err
		}
		missing = cmp.Or(missing, err)
	}
	return reply{}, cmp.Or(missing, errNoName)
}

// errNoName means that the name does not exist.
var errNoName = errors.New("the name does not exist (NXDOMAIN)")

// isMissing reports whether a server responded that there are no records. Other errors are
// failures of the lookup.
func isMissing(err error) bool { return errors.Is(err, errNoName) || errors.Is(err, errNothing) }

// lookup queries the servers for one fully qualified name.
func (r *resolver) lookup(ctx context.Context, full string, kind uint16) (reply, error) {
	var last error
	for range tries {
		for _, server := range r.servers {
			m, err := exchange(ctx, server, full, kind)
			switch {
			case ctx.Err() != nil:
				return reply{}, cmp.Or(err, ctx.Err())
			case err != nil:
				last = fmt.Errorf("query %s: %w", server, err)
			case m.Rcode == dns.RcodeNameError:
				return reply{}, errNoName
			case m.Rcode != dns.RcodeSuccess:
				last = fmt.Errorf("query %s: the server responded %s", server, dns.RcodeToString[m.Rcode])
			default:
				return read(m, kind)
			}
		}
	}
	return reply{}, last
}

// read extracts the records of one type from a response. The server has already followed any CNAMEs, and the shortest
// TTL along the chain applies.
func read(m *dns.Msg, kind uint16) (reply, error) {
	found := reply{good: latest, extra: m.Extra}
	for _, rr := range m.Answer {
		h := rr.Header()
		if h.Rrtype == kind || h.Rrtype == dns.TypeCNAME {
			found.good = min(found.good, ttl(rr))
		}
		if h.Rrtype == kind {
			found.records = append(found.records, rr)
		}
	}
	if found.records == nil {
		return reply{}, errNothing
	}
	return found, nil
}

// ttl returns a record's TTL, but at least one second, so that there is always a pause between lookups.
func ttl(rr dns.RR) time.Duration {
	return max(time.Duration(rr.Header().Ttl)*time.Second, time.Second)
}

// families lists the DNS record types for addresses.
var families = [...]uint16{dns.TypeA, dns.TypeAAAA}

// host looks up the addresses of a name.
type host struct {
	name string
	last [len(families)][]netip.Addr // last good answer per type
}

// find returns the host's addresses and their remaining TTL. If the lookup fails for only one of A and AAAA, the
// previous addresses of that type are kept. If both lookups fail, find returns all previous addresses together with the
// error.
func (h *host) find(ctx context.Context, r *resolver) ([]netip.Addr, time.Duration, error) {
	var all []netip.Addr
	var failed, missing error
	good, answered := latest, false
	for i, kind := range families {
		found, err := r.ask(ctx, h.name, kind)
		switch {
		case err == nil:
			h.last[i] = addresses(found.records)
			good, answered = min(good, found.good), true
		case isMissing(err):
			h.last[i], missing = nil, err
		default:
			good, failed = min(good, backOffTo), err
		}
		all = append(all, h.last[i]...)
	}
	if !answered {
		return all, good, cmp.Or(failed, missing)
	}
	return all, good, nil
}

// remember replaces the last known addresses, for example with the addresses from additional records.
func (h *host) remember(all []netip.Addr) {
	h.last[0] = slices.DeleteFunc(slices.Clone(all), netip.Addr.Is6)
	h.last[1] = slices.DeleteFunc(slices.Clone(all), netip.Addr.Is4)
}

func addresses(records []dns.RR) []netip.Addr {
	var all []netip.Addr
	for _, rr := range records {
		if a, ok := address(rr); ok {
			all = append(all, a)
		}
	}
	return all
}

// address returns the address in rr, if rr is an A or AAAA record with an address.
func address(rr dns.RR) (netip.Addr, bool) {
	var ip net.IP
	switch rr := rr.(type) {
	case *dns.A:
		ip = rr.A
	case *dns.AAAA:
		ip = rr.AAAA
	}
	a, ok := netip.AddrFromSlice(ip)
	return a.Unmap(), ok
}

// hosts is the source for the addresses of one name.
type hosts struct {
	host    host
	port    uint16
	servers []netip.AddrPort
	lookup  lookupFunc // the system resolver, used if servers is empty
}

type lookupFunc func(ctx context.Context, network, name string) ([]netip.Addr, error)

func newHosts(d config.Discovery) *hosts {
	name, port, _ := net.SplitHostPort(d.DNS) // cannot fail: the configuration has been validated
	n, _ := strconv.ParseUint(port, 10, 16)
	return &hosts{host: host{name: name}, port: uint16(n), servers: d.Servers, lookup: hostLookup(new(net.Dialer).DialContext)}
}

// hostLookup returns a lookup that follows /etc/nsswitch.conf, /etc/hosts and /etc/resolv.conf, and reaches the servers
// with dial. Like exchange, it repeats a long answer over TCP, because the server may have cut it without saying so.
func hostLookup(dial func(ctx context.Context, network, address string) (net.Conn, error)) lookupFunc {
	// Without StrictErrors, a resolver would move on to the next search domain after a failed query, and could find the
	// wrong server.
	usual := &net.Resolver{PreferGo: true, StrictErrors: true, Dial: dial}
	overTCP := &net.Resolver{PreferGo: true, StrictErrors: true,
		Dial: func(ctx context.Context, _, address string) (net.Conn, error) { return dial(ctx, "tcp", address) }}
	return func(ctx context.Context, network, name string) ([]netip.Addr, error) {
		all, err := usual.LookupNetIP(ctx, network, name)
		if len(all) < manyAddresses {
			return all, err
		}
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if whole, _ := overTCP.LookupNetIP(ctx, network, name); len(whole) > len(all) { // a firewall may block TCP
			return whole, nil
		}
		return all, nil
	}
}

// manyAddresses is how many records with long names can fill a response of 512 bytes. Package net does not tell the size.
const manyAddresses = 8

// hostsEvery is the interval between lookups with hostLookup. It matches the time for which Go's resolver caches
// files such as /etc/hosts.
const hostsEvery = 5 * time.Second

// askHost resolves the name the way other programs on this host do.
func (h *hosts) askHost(ctx context.Context) ([]netip.Addr, error) {
	isAbsent := func(err error) bool {
		e, ok := errors.AsType[*net.DNSError](err)
		return ok && e.IsNotFound
	}
	soon, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	all, err := h.lookup(soon, "ip", h.host.name)
	if err != nil && !isAbsent(err) {
		// Retry with IPv4 alone, because some servers fail or drop only the AAAA queries.
		if all, err = h.lookup(ctx, "ip4", h.host.name); err == nil {
			all = append(all, h.host.last[1]...)
		} else if isAbsent(err) {
			all, err = h.lookup(ctx, "ip6", h.host.name)
		}
	}
	if isAbsent(err) {
		return nil, errNothing
	} else if err != nil {
		return nil, err
	}
	for i := range all {
		all[i] = all[i].Unmap()
	}
	h.host.remember(all)
	return all, nil
}

// resolve returns the addresses of the name, and the time until the next lookup.
func (h *hosts) resolve(ctx context.Context) ([]netip.Addr, time.Duration, error) {
	if len(h.servers) == 0 {
		all, err := h.askHost(ctx)
		return all, hostsEvery, err
	}
	r, err := newResolver(h.servers)
	if err != nil {
		return nil, 0, err
	}
	return h.host.find(ctx, r)
}

// Find looks up the addresses of the name.
func (h *hosts) Find(ctx context.Context) (Answer, error) {
	all, good, err := h.resolve(ctx)
	out := Answer{Good: good}
	for _, a := range all {
		b, err := backend(a.String(), int(h.port))
		out.add("record of "+h.host.name, b, err)
	}
	if err == nil && out.Backends == nil {
		err = errNothing // none of the addresses is usable for a connection
	}
	if err != nil {
		return Answer{}, fmt.Errorf("look up %s: %w", h.host.name, err)
	}
	return out, nil
}
