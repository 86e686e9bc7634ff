package worker

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/miekg/dns"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

const (
	hostsFile    = control.HostsFile
	resolverFile = control.ResolvConfFile
)

// savedResolver looks names up with copies of hostsFile and resolverFile. The worker reads the first copies at its
// start, and the supervisor sends new ones when the files change.
//
// A Landlock rule is tied to an inode, so a worker loses access to a file when an editor or a DHCP client replaces it.
// Package net would then treat the file as empty. A rule for all of /etc would avoid that, but would expose lbd's
// configuration.
type savedResolver struct {
	paths []string
	// settings parses the copies at the first lookup. Most workers never need them, and a hosts file can be large.
	settings atomic.Pointer[func() *resolverSettings]
}

type resolverSettings struct {
	hosts  map[string][]netip.Addr // by canonical name
	config *dns.ClientConfig
}

func saveResolver(hostsPath, configPath string) *savedResolver {
	r := &savedResolver{paths: []string{hostsPath, configPath}}
	hosts, _ := os.ReadFile(hostsPath) // a container may lack either file
	config, _ := os.ReadFile(configPath)
	r.use(control.ResolverFiles{Hosts: hosts, ResolvConf: config})
	return r
}

func (r *savedResolver) use(files control.ResolverFiles) {
	r.settings.Store(new(sync.OnceValue(func() *resolverSettings { return parseResolverFiles(files) })))
}

func (r *savedResolver) current() *resolverSettings { return (*r.settings.Load())() }

func parseResolverFiles(files control.ResolverFiles) *resolverSettings {
	r := &resolverSettings{hosts: map[string][]netip.Addr{}, config: &dns.ClientConfig{Port: "53"}}
	if c, err := dns.ClientConfigFromReader(bytes.NewReader(files.ResolvConf)); err == nil {
		r.config = c
	}
	if len(r.config.Servers) == 0 {
		r.config.Servers = []string{"127.0.0.1"} // the default of resolv.conf(5)
	}
	for line := range strings.Lines(string(files.Hosts)) {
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
			_ = c.WriteMsg(r.current().resolve(ctx, network, query))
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
func (r *resolverSettings) resolve(ctx context.Context, network string, query *dns.Msg) *dns.Msg {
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
func (r *resolverSettings) exchange(ctx context.Context, network string, query *dns.Msg) *dns.Msg {
	client := dns.Client{Net: network}
	for _, server := range r.config.Servers {
		reply, _, err := client.ExchangeContext(ctx, query, net.JoinHostPort(server, r.config.Port))
		if err == nil && (reply.Rcode == dns.RcodeSuccess || reply.Rcode == dns.RcodeNameError) {
			return reply
		}
	}
	return new(dns.Msg).SetRcode(query, dns.RcodeServerFailure)
}
