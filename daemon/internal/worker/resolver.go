package worker

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

const (
	hostsFile    = "/etc/hosts"
	resolverFile = "/etc/resolv.conf"
)

// savedResolver holds the contents that hostsFile and resolverFile had when the worker started.
//
// A Landlock rule is tied to an inode, so a worker loses access to a file when an editor or a DHCP client replaces it.
// Package net would then treat the file as empty. A rule for all of /etc would avoid that, but would expose lbd's
// configuration.
type savedResolver struct {
	paths  []string
	hosts  map[string][]netip.Addr // by canonical name
	config *dns.ClientConfig
}

func saveResolver(hostsPath, configPath string) *savedResolver {
	r := &savedResolver{paths: []string{hostsPath, configPath}, hosts: map[string][]netip.Addr{}, config: &dns.ClientConfig{Port: "53"}}
	if c, err := dns.ClientConfigFromFile(configPath); err == nil {
		r.config = c
	}
	if len(r.config.Servers) == 0 {
		r.config.Servers = []string{"127.0.0.1"} // the default of resolv.conf(5)
	}
	text, _ := os.ReadFile(hostsPath) // a container may have none
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		for i := 1; i < len(fields); i++ {
			if address, err := netip.ParseAddr(fields[0]); err == nil {
				name := dns.CanonicalName(fields[i])
				r.hosts[name] = append(r.hosts[name], address)
			}
		}
	}
	return r
}

// dial implements net.Resolver.Dial. Once the worker has lost access to hostsFile or resolverFile, r answers the
// queries itself.
func (r *savedResolver) dial(ctx context.Context, network, server string) (net.Conn, error) {
	if !slices.ContainsFunc(r.paths, isDenied) {
		return new(net.Dialer).DialContext(ctx, network, server)
	}
	client, own := net.Pipe()
	// Answer a single query, which is all that package net sends. The goroutine cannot leak, because package net closes
	// the connection by ctx's deadline.
	go func() {
		defer own.Close()
		c := dns.Conn{Conn: own}
		if query, err := c.ReadMsg(); err == nil && len(query.Question) == 1 {
			// If the write fails, package net gets no reply and reports the lookup as failed.
			_ = c.WriteMsg(r.resolve(ctx, network, query))
		}
	}()
	return client, nil
}

func isDenied(path string) bool {
	f, err := os.Open(path)
	if err == nil {
		f.Close()
	}
	return errors.Is(err, os.ErrPermission)
}

// resolve answers a DNS query. It first looks for the name in the saved hosts file. If the name is not there, it asks
// the name servers from the saved resolv.conf, using that file's search domains.
func (r *savedResolver) resolve(ctx context.Context, network string, query *dns.Msg) *dns.Msg {
	q, reply := query.Question[0], new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	if addresses, listed := r.hosts[dns.CanonicalName(q.Name)]; listed {
		header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: q.Qclass}
		for _, a := range addresses {
			switch {
			case q.Qtype == dns.TypeA && a.Is4():
				reply.Answer = append(reply.Answer, &dns.A{Hdr: header, A: a.AsSlice()})
			case q.Qtype == dns.TypeAAAA && a.Is6():
				reply.Answer = append(reply.Answer, &dns.AAAA{Hdr: header, AAAA: a.AsSlice()})
			}
		}
		return reply
	}
	for _, name := range r.config.NameList(strings.TrimSuffix(q.Name, ".")) {
		query.Question[0].Name = name
		got := r.exchange(ctx, network, query)
		reply.Rcode, reply.Truncated, reply.Answer = got.Rcode, got.Truncated, got.Answer
		if got.Rcode != dns.RcodeNameError {
			break
		}
	}
	return reply
}

// exchange returns the reply of the first server that works.
func (r *savedResolver) exchange(ctx context.Context, network string, query *dns.Msg) *dns.Msg {
	client := dns.Client{Net: network}
	for _, server := range r.config.Servers {
		reply, _, err := client.ExchangeContext(ctx, query, net.JoinHostPort(server, r.config.Port))
		if err == nil && (reply.Rcode == dns.RcodeSuccess || reply.Rcode == dns.RcodeNameError) {
			return reply
		}
	}
	return new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
}
