package config

import (
	"net"
	"net/netip"
	"path"
	"strconv"
	"strings"
	"sync"

	"github.com/cirque-lb/lb/internal/terms"
)

// missingBackends requires that each pool lists, discovers or registers backends, or leaves the choice of backend to a filter.
func (v *validator) missingBackends() {
	picking := sync.OnceValue(v.config.PickingPools)
	for _, p := range v.config.Pools {
		if p.Backends == nil && p.ListsAllBackends() && !v.has(&p.Backends) && !picking()[p.Name] {
			// If the pool was reused from an earlier parse, ask for a full parse, because the error needs its position.
			v.needsAll = v.needsAll || v.isShared(p)
			v.errorf(p, CodeMissing, "", "backends is missing")
		}
	}
}

// discover checks the discovery settings of a pool.
func (v *validator) discover(p *Pool) {
	d := p.Discover
	if d == nil {
		return
	}
	if count(v.has(&d.DNS), v.has(&d.SRV), v.has(&d.File), v.has(&d.HTTP), v.has(&d.Consul), v.has(&d.Etcd),
		v.has(&d.Kubernetes), v.has(&d.Docker)) != 1 {
		v.errorf(&p.Discover, CodeDiscover,
			"", "discover needs exactly one of dns, srv, file, http, consul, etcd, kubernetes, docker")
		return
	}
	if v.has(&d.DNS) {
		v.lookupAddress(&d.DNS)
	}
	if v.has(&d.SRV) && !isDNSName(d.SRV) {
		v.errorf(&d.SRV, CodeDiscover, "such as _http._tcp.app.internal", "%q is not a valid DNS name", d.SRV)
	}
	if v.has(&d.File) {
		v.absolute(&d.File)
	}
	if _, ok := httpURL(d.HTTP); v.has(&d.HTTP) && !ok {
		v.errorf(&d.HTTP, CodeDiscover, "such as http://inventory.internal/shop.json", "%s is not the URL of an HTTP server", quote(d.HTTP))
	}
	v.nameServers(d)
	v.discoveryServer(p)
	v.foundName(p)
}

// discoveredPorts makes a discovery source select a UDP port instead of a TCP port, if only UDP services use its pool.
// This applies only to sources without a configured port.
func (v *validator) discoveredPorts() {
	tcp, udp := v.config.ProxiedPools(), map[string]bool{}
	for _, s := range v.config.Services {
		if s.Transport() == terms.UDP {
			udp[s.Pool] = true
		} else {
			tcp[s.Pool] = true
		}
	}
	for _, p := range v.config.Pools {
		if p.selectsPort() {
			p.Discover.UDP = udp[p.Name] && !tcp[p.Name]
		}
	}
}

// selectsPort reports whether the pool discovers backends from Kubernetes or Docker without a configured port, so that
// discovery has to pick the port.
func (p *Pool) selectsPort() bool {
	d := p.Discover
	return d != nil && (d.Kubernetes != nil && d.Kubernetes.Port == "" || d.Docker != nil && d.Docker.Port == 0)
}

// nameServers checks the addresses of DNS servers.
func (v *validator) nameServers(d *Discovery) {
	if v.has(&d.Servers) && !v.has(&d.DNS) && !v.has(&d.SRV) {
		v.errorf(&d.Servers, CodeDiscover, "", "servers applies only to dns and srv")
	}
	for i, s := range d.Servers {
		if s.IsValid() && (s.Port() == 0 || s.Addr().IsUnspecified()) {
			v.errorf(&d.Servers[i], CodeAddress, "", "%s is not a valid server address", s)
		}
	}
}

// discoveryServer checks the settings for the HTTP server of a source.
func (v *validator) discoveryServer(p *Pool) {
	d := p.Discover
	api := v.has(&d.Consul) || v.has(&d.Etcd) || v.has(&d.Kubernetes) || v.has(&d.Docker)
	for _, file := range []*string{&d.TokenFile, &d.CA, &d.Cert, &d.Key} {
		switch {
		case !v.has(file):
		case !api && !v.has(&d.HTTP):
			v.errorf(file, CodeDiscover, "", "only sources with an HTTP server use this file")
		default:
			v.absolute(file)
		}
	}
	if v.has(&d.Cert) != v.has(&d.Key) {
		v.errorf(&p.Discover, CodeKeyPair, "", "a client certificate needs both cert and key")
	}
	if v.has(&d.URL) && !api {
		v.errorf(&d.URL, CodeDiscover, "", "url applies only to consul, etcd, kubernetes and docker")
		return
	}
	v.discoveryURLs(d)
}

// discoveryURLs checks the URLs of an API.
func (v *validator) discoveryURLs(d *Discovery) {
	for i := range d.URL {
		socket, unix := strings.CutPrefix(d.URL[i], "unix:")
		u, ok := httpURL(d.URL[i])
		switch {
		case unix && (!path.IsAbs(socket) || len(d.URL) > 1):
			v.errorf(&d.URL[i], CodeDiscover, "write unix:/PATH as the only URL", "%s is not the socket of an API", quote(d.URL[i]))
		case !unix && (!ok || u.RawQuery != "" || u.Fragment != ""):
			v.errorf(&d.URL[i], CodeDiscover, "write https://HOST:PORT", "%s is not the URL of an API", quote(d.URL[i]))
		}
	}
}

// lookupAddress checks a DNS name with a port. The port applies to all addresses that the name resolves to.
func (v *validator) lookupAddress(at *string) {
	host, port, err := net.SplitHostPort(*at)
	n, bad := strconv.ParseUint(port, 10, 16)
	if err != nil || bad != nil || n == 0 || !isDNSName(host) {
		v.errorf(at, CodeDiscover, "such as app.internal:8080", "%q is not a name with a port", *at)
		return
	}
	if _, err := netip.ParseAddr(host); err == nil {
		v.errorf(at, CodeDiscover, "list it under backends", "%q is an address; it needs no discovery", *at)
	}
}

// foundName fills in a missing tls.server_name, which is needed to verify the certificates of discovered backends. With
// DNS discovery, the default is the name that is looked up. Other sources must set the key explicitly.
func (v *validator) foundName(p *Pool) {
	if p.TLS == nil || p.TLS.ServerName != "" || p.TLS.Insecure {
		return
	}
	if p.Discover.DNS != "" && len(p.Backends) == 0 {
		p.TLS.ServerName, _, _ = net.SplitHostPort(p.Discover.DNS)
		return
	}
	v.errorf(&p.TLS, CodeServerName, `set tls.server_name; "*" accepts any certificate that tls.ca has signed`,
		"the discovered backends of pool %q have no host name to verify their certificates against", p.Name)
}
