package acme

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/internal/config"
)

// These constants limit the search for the DNS name under which a challenge record must be created.
const (
	maxAliases    = 8
	maxServers    = 2 // most name servers queried per zone
	queryTimeout  = 3 * time.Second
	searchTimeout = 30 * time.Second
)

// aliases looks up CNAME records.
type aliases struct {
	primary   string // the server that accepts dynamic updates, if any
	resolvers []string
}

// followAliases follows CNAMEs from name, and returns the name at which the CA will look for the challenge record. If
// no server responds, name is returned unchanged.
func (m *Manager) followAliases(ctx context.Context, u *config.DNSUpdate, name string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	a := aliases{resolvers: m.opts.Resolvers}
	if a.resolvers == nil {
		a.resolvers = systemResolvers()
	}
	if u != nil {
		a.primary, a.resolvers = u.Server, append(slices.Clip(a.resolvers), u.Server)
	}
	at := name
	for range maxAliases {
		target := a.targetOf(ctx, at)
		// The CNAME may come from a DNS wildcard. To find out, check whether a made-up name has the same target. If so,
		// do not follow the CNAME: the wildcard stops applying once the challenge record exists (RFC 4592).
		if _, parent, _ := strings.Cut(at, "."); target == "" || at == name && target == a.targetOf(ctx, "_no-such-name."+parent) {
			return at, nil
		}
		at = target
	}
	return "", fmt.Errorf("%s leads through more than %d aliases (CNAME)", name, maxAliases-1)
}

func systemResolvers() (all []string) {
	c, err := dns.ClientConfigFromFile("/etc/resolv.conf")
	if err != nil {
		return nil
	}
	for _, server := range c.Servers {
		all = append(all, net.JoinHostPort(server, c.Port))
	}
	return all
}

// targetOf returns the CNAME target of name, or "". It asks authoritative servers first, and recursive resolvers only
// as a last resort.
//
// The reason is negative caching. The challenge record does not exist yet, and a resolver may remember that. A private
// CA that uses the same resolver would then fail to find the record later.
func (a aliases) targetOf(ctx context.Context, name string) string {
	var response *dns.Msg
	if a.primary != "" {
		response = query(ctx, []string{a.primary}, name, dns.TypeCNAME, false)
	}
	if response == nil {
		response = query(ctx, a.serversOf(ctx, name), name, dns.TypeCNAME, false)
	}
	if response == nil {
		response = query(ctx, a.resolvers, name, dns.TypeCNAME, true)
	}
	for _, alias := range recordsOf[*dns.CNAME](response, name) {
		return dns.CanonicalName(alias.Target)
	}
	return ""
}

// serversOf returns the addresses of name servers for the closest zone above a name.
func (a aliases) serversOf(ctx context.Context, name string) (all []string) {
	for at, end := dns.NextLabel(name, 0); !end; at, end = dns.NextLabel(name, at) {
		response := query(ctx, a.resolvers, name[at:], dns.TypeNS, true)
		servers := recordsOf[*dns.NS](response, name[at:])
		for _, s := range servers[:min(len(servers), maxServers)] {
			for _, address := range recordsOf[*dns.A](query(ctx, a.resolvers, s.Ns, dns.TypeA, true), s.Ns) {
				all = append(all, net.JoinHostPort(address.A.String(), "53"))
			}
		}
		if response == nil || servers != nil {
			break
		}
	}
	return all[:min(len(all), maxServers)]
}

// query returns the first response that says definitively whether the name exists, or nil. Without recursion, only an
// authoritative response counts.
func query(ctx context.Context, servers []string, name string, kind uint16, recursive bool) *dns.Msg {
	question := new(dns.Msg).SetQuestion(name, kind)
	question.RecursionDesired = recursive
	for _, server := range servers {
		for _, network := range []string{"udp", "tcp"} {
			r, _, err := (&dns.Client{Net: network, Timeout: queryTimeout}).ExchangeContext(ctx, question, server)
			if err != nil || r.Truncated {
				continue
			}
			if (r.Rcode == dns.RcodeSuccess || r.Rcode == dns.RcodeNameError) && (recursive || r.Authoritative) {
				return r
			}
			break
		}
	}
	return nil
}

// recordsOf returns the records of type T that a response holds for name. The response may be nil.
func recordsOf[T dns.RR](response *dns.Msg, name string) (all []T) {
	if response == nil {
		return nil
	}
	for _, record := range response.Answer {
		if r, ok := record.(T); ok && strings.EqualFold(record.Header().Name, name) {
			all = append(all, r)
		}
	}
	return all
}
