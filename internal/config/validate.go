package config

import (
	"fmt"
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/syslog"
	"github.com/cirque-lb/lb/internal/terms"
)

// validator checks the values of a decoded configuration against each other. It skips fields
// that are absent or failed to decode.
type validator struct {
	*parse
	listenerOf map[string]*Listener
	poolOf     map[string]*Pool
}

func newValidator(p *parse) *validator {
	v := &validator{p, map[string]*Listener{}, map[string]*Pool{}}
	for _, l := range p.config.Listeners {
		v.listenerOf[l.Name] = l
		if len(l.Binds) > 0 {
			l.Bind = l.Binds[0]
		}
	}
	for _, p := range p.config.Pools {
		v.poolOf[p.Name] = p
	}
	return v
}

func (v *validator) all() {
	if c := v.config; len(c.Include) > 0 {
		v.errorf(&c.Include, CodeInclude, "send the file with lbctl, which adds them", "this text lacks the files that it includes")
	}
	v.node()
	v.trace(v.config.Trace)
	v.acme()
	v.listeners()
	v.routes()
	if v.unreadable != nil {
		return
	}
	v.listenersBeforeCaches()
	v.sharedStates()
	v.conditionsOnIdentity()
	for _, p := range v.config.Pools {
		if !v.isShared(p) {
			v.pool(p)
		}
	}
	v.challenges()
	v.missingBackends()
	v.fallbacks()
	v.routesNamedByHost()
	v.canaries()
	for _, s := range v.config.Services {
		v.service(s)
	}
	v.servicePools()
	v.discoveredPorts()
	v.binds()
	v.fragments()
	v.privateFolders()
	v.config.file = v.options.File
	v.config.files = v.files()
	v.notes()
}

// errorf records an error at the value of a decoded field.
func (v *validator) errorf(at any, code, hint, format string, args ...any) {
	v.errorNode(v.places[at], code, hint, format, args...)
}

func (v *validator) errorNode(at Node, code, hint, format string, args ...any) {
	if len(v.errs) >= maxErrors || v.failed[at.node] {
		return
	}
	message := fmt.Sprintf(format, args...)
	if at.doc == nil {
		v.errs = append(v.errs, &Error{Code: code, File: v.options.File, Message: message, Hint: hint})
		return
	}
	v.errs = append(v.errs, at.doc.errorNode(at.node, code, message, hint))
}

// has reports whether the document sets the field.
func (v *validator) has(at any) bool { return v.places[at].node != nil }

func (v *validator) accessLog(l *LogSettings) {
	const hint = "write syslog, unix:PATH, udp://HOST:PORT or tcp://HOST:PORT"
	var err error
	l.Syslog, err = syslog.Parse(l.Access)
	switch {
	case err != nil:
		v.errorf(&l.Access, CodePath, hint, "%v", err)
	case l.Syslog.Network != "":
	case l.Access == "/dev/log" || !path.IsAbs(l.Access) && strings.Contains(l.Access, ":"):
		v.errorf(&l.Access, CodePath, hint, "%q is not a valid file for the access log", l.Access)
	case v.has(&l.Facility) && l.Access != "off":
		v.errorf(&l.Facility, CodeText, "write access: syslog, or remove facility",
			"facility is for syslog, but the access log is %s", l.Access)
	case l.Access != "stdout" && l.Access != "off":
		v.absolute(&l.Access)
	}
}

func (v *validator) node() {
	c := v.config
	if !validName(c.Node.Name) {
		v.errorf(&c.Node.Name, CodeName, "a letter or digit, then letters, digits and . _ -; at most 63", "%q is not a name", c.Node.Name)
	}
	for _, file := range []*string{&c.Node.DataDir, &c.Node.RunDir, &c.Fastpath.Pins, &c.Admin.Socket} {
		v.absolute(file)
	}
	if path.Clean(c.Node.DataDir) == path.Clean(c.Node.RunDir) {
		at := &c.Node.RunDir
		if !v.has(at) {
			at = &c.Node.DataDir
		}
		v.errorf(at, CodePath, "give each its own directory: data_dir must survive a reboot, and run_dir must not",
			"node.data_dir and node.run_dir are both %s", c.Node.RunDir)
	}
	v.socketLength(c)
	v.readOnlySocket(&c.Admin)
	v.accessLog(&c.Log)
	v.logFields(&c.Log)
	for i := range c.Fastpath.Interfaces {
		v.interfaceName(&c.Fastpath.Interfaces[i])
	}
	v.announce(c.Announce)
	if c.Admin.HTTP == "off" {
		c.Admin.HTTP = ""
	}
	if c.Admin.HTTP != "" {
		v.hostPort(&c.Admin.HTTP)
	}
	for i, name := range c.Admin.Names {
		if !isDNSName(name) {
			v.errorf(&c.Admin.Names[i], CodeName, "write a name such as lb.example, without a port", "%q is not a host name", name)
		}
	}
	c.ProxyHeaders.DefaultUnderscores = !v.has(&c.ProxyHeaders.Underscores)
	if h := &c.ProxyHeaders; h.ForwardedBy && !h.Forwarded {
		v.errorf(&h.ForwardedBy, CodeText, "add forwarded: true", "forwarded_by has no effect without the header Forwarded")
	}
	if via := &c.ProxyHeaders.Via; *via != "" && !validToken(strings.ReplaceAll(*via, ":", "")) {
		v.errorf(via, CodeName, "a name, or a host with its port", "%q is not valid in a Via header", *via)
	}
	v.cacheDisks(c.Cache.Disk)
	v.cluster(c.Cluster)
	v.sharedCache(c)
}

func (v *validator) absolute(file *string) {
	if !path.IsAbs(*file) {
		v.errorf(file, CodePath, "begin it with /", "%q is not an absolute path", *file)
	}
}

// maxSocketPath is the length of the longest path of a Unix socket (sockaddr_un), in bytes.
const maxSocketPath = 107

func (v *validator) socketLength(c *Config) {
	at := &c.Admin.Socket
	if !v.has(at) {
		at = &c.Node.RunDir // report the error at node.run_dir, from which the default path is built
	}
	if n := len(c.Admin.Socket); n > maxSocketPath {
		v.errorf(at, CodePath, "", "the admin socket's path has %d bytes; the limit is %d", n, maxSocketPath)
	}
}

func (v *validator) readOnlySocket(a *AdminSettings) {
	at := &a.ReadOnlySocket
	switch {
	case *at == "off":
		*at = ""
	case *at == "":
	case !path.IsAbs(*at):
		v.absolute(at)
	case len(*at) > maxSocketPath:
		v.errorf(at, CodePath, "", "the read-only socket's path has %d bytes; the limit is %d", len(*at), maxSocketPath)
	case *at == a.Socket:
		v.errorf(at, CodeBindTwice, "", "the read-only socket is the admin socket")
	}
}

func (v *validator) interfaceName(name *string) {
	if len(*name) == 0 || len(*name) > 15 || strings.ContainsAny(*name, "/ \t") {
		v.errorf(name, CodeName, "", "%q is not the name of a network interface", *name)
	}
}

// hostPort checks "host:port"; the host can be a name.
func (v *validator) hostPort(address *string) {
	host, port, err := net.SplitHostPort(*address)
	if n, perr := strconv.ParseUint(port, 10, 16); err != nil || perr != nil || n > 65535 || strings.ContainsAny(host, " /@") {
		v.errorf(address, CodeAddress, addressHint(*address), "%q is not a host with a port", *address)
	}
}

func (v *validator) cluster(c *ClusterSettings) {
	if c == nil {
		return
	}
	if !validName(c.Name) {
		v.errorf(&c.Name, CodeName, "", "%q is not a name", c.Name)
	}
	for i := range c.Join {
		v.hostPort(&c.Join[i])
	}
	bind := c.Bind.Addr()
	switch {
	case !bind.IsValid(): // the decoder has reported the error
	case c.KeyFile == "" && !bind.IsLoopback():
		v.errorf(&c.Bind, CodeClusterKey, "set key_file; `lbctl cluster key new` prints a key",
			"gossip on %s would be neither encrypted nor authenticated: key_file is missing", c.Bind)
	case !v.config.Node.Address.IsValid():
		v.errorf(&c.Bind, CodeNodeAddress, "set node.address", "peers cannot reach %s, and node.address is not set", c.Bind)
	}
	if c.KeyFile != "" {
		v.config.keyFile = v.fileAt(c.KeyFile, &c.KeyFile)
	}
	if c.Store != nil {
		v.store(c.Store)
	}
}

func (v *validator) store(s *StoreSettings) {
	for i := range s.URL {
		u, ok := httpURL(s.URL[i])
		switch {
		case !ok || u.Port() == "" || u.Path != "" || u.RawQuery != "" || u.Fragment != "":
			v.errorf(&s.URL[i], CodeAddress, "write https://HOST:2379", "%s is not the URL of an etcd member", quote(s.URL[i]))
		case u.Scheme == "http" && s.CA+s.Cert != "", !strings.HasPrefix(s.URL[0], u.Scheme+":"):
			v.errorf(&s.URL[i], CodeAddress, "use https for all members", "%s does not match the TLS settings of the store",
				quote(s.URL[i]))
		}
	}
	for _, file := range []*string{&s.CA, &s.Cert, &s.Key} {
		if *file != "" {
			v.absolute(file)
		}
	}
	if (s.Cert == "") != (s.Key == "") {
		v.errorf(&s.URL, CodeKeyPair, "", "a client certificate needs both cert and key")
	}
}

// CacheBind returns the address at which other nodes reach this one for the shared HTTP cache and for cluster-wide
// limits. It is the gossip address with the next higher port. The result is invalid if there is no such port.
func (c *ClusterSettings) CacheBind() netip.AddrPort {
	if port := c.Bind.Port(); port > 0 && port < 65535 {
		return netip.AddrPortFrom(c.Bind.Addr(), port+1)
	}
	return netip.AddrPort{}
}

// binds reports addresses that are bound twice. Port 0 selects any free port, so it never conflicts. A specific address
// does not conflict with the wildcard address either, so 192.0.2.1:80 and :80 can both be bound.
func (v *validator) binds() {
	type owner struct {
		at   any
		name string
	}
	type place struct {
		netip.AddrPort
		protocol terms.Protocol
	}
	seen := map[place]owner{}
	claimAs := func(a netip.AddrPort, p terms.Protocol, o owner) {
		if !a.IsValid() || a.Port() == 0 {
			return
		}
		if a.Addr() == netip.IPv4Unspecified() {
			// Treat 0.0.0.0 as [::]. The two conflict, because [::] accepts IPv4 too.
			a = netip.AddrPortFrom(netip.IPv6Unspecified(), a.Port())
		}
		if first, taken := seen[place{a, p}]; taken {
			v.errorf(o.at, CodeBindTwice, "", "%s binds %s, which %s binds already", o.name, a, first.name)
			return
		}
		seen[place{a, p}] = o
	}
	claim := func(a netip.AddrPort, o owner) { claimAs(a, terms.TCP, o) }
	if v.config.Cluster != nil {
		claim(v.config.Cluster.Bind, owner{&v.config.Cluster.Bind, "cluster"})
		if v.config.Cache.Share {
			claim(v.config.Cluster.CacheBind(), owner{&v.config.Cache.Share, "cache.share"})
		} else if v.config.ConnectsNodes() {
			claim(v.config.Cluster.CacheBind(), owner{&v.config.Cluster.Bind, "a limit over: cluster"})
		}
	}
	if a, err := netip.ParseAddrPort(v.config.Admin.HTTP); err == nil {
		claim(a, owner{&v.config.Admin.HTTP, "admin"})
	}
	for _, l := range v.config.Listeners {
		for i, bind := range l.Binds {
			claim(bind, owner{&l.Binds[i], fmt.Sprintf("listener %q", l.Name)})
			if l.HTTP3 {
				claimAs(bind, terms.UDP, owner{&l.HTTP3, fmt.Sprintf("http3 of listener %q", l.Name)})
			}
		}
	}
	var ranges []*Service
	for _, s := range v.config.Services {
		if s.Bind.IsRange() {
			ranges = append(ranges, s)
		} else {
			claimAs(s.Bind.first, s.Transport(), owner{&s.Bind, fmt.Sprintf("service %q", s.Name)})
		}
	}
	for i, s := range ranges {
		v.distinctRange(s, ranges[:i], func(port uint16) string {
			return seen[place{netip.AddrPortFrom(s.Bind.Addr(), port), s.Transport()}].name
		})
	}
}

// poolExists reports a reference to a pool that does not exist.
func (v *validator) poolExists(at any, name, who string) {
	if v.has(at) && v.poolOf[name] == nil && !v.failed[v.places[&v.config.Pools].node] {
		v.errorf(at, CodeRoutePool, hintForValue("routes.*.pool", name, nearest(name, keys(v.poolOf))),
			"%s uses pool %q, which does not exist", who, name)
	}
}

func (v *validator) pool(p *Pool) {
	v.backends(p)
	if p.Bind.IsUnspecified() || p.Bind.IsMulticast() {
		v.errorf(&p.Bind, CodeAddress, "leave bind out", "bind: %s is not a valid source address", p.Bind)
	}
	v.discover(p)
	if p.TLS != nil && v.has(&p.TLS.Cert) != v.has(&p.TLS.Key) {
		v.errorf(&p.TLS, CodeKeyPair, "", "a client certificate needs both cert and key")
	}
	if p.ProxyProtocol != "" && p.Protocol != HTTP1 {
		v.errorf(&p.ProxyProtocol, CodeProxyHeader, "X-Forwarded-For names the client of each request",
			"a PROXY header names one client for a whole connection; connections of protocol %s are shared by many", p.Protocol)
	}
	p.Connections.DefaultPerBackend = !v.has(&p.Connections.PerBackend)
	p.Connections.DefaultWait = !v.has(&p.Connections.Wait)
	v.serverName(p)
	v.minIdle(p)
	v.singleWriter(p)
	v.hash(p)
	if p.Sticky != nil && v.has(&p.Sticky.Cookie) && !validToken(p.Sticky.Cookie) {
		v.errorf(&p.Sticky.Cookie, CodeSticky, "use letters, digits, - and _", "%q cannot be the name of a cookie", p.Sticky.Cookie)
	}
	v.check(p)
	p.hasProxyKeys = len(v.proxyKeys(p)) > 0
}

// minIdle checks the number of idle connections that the proxy opens in advance.
func (v *validator) minIdle(p *Pool) {
	minIdle, most := &p.Connections.MinIdle, min(p.Connections.Idle, p.Connections.PerBackend)
	switch {
	case *minIdle > 0 && p.ProxyProtocol != "":
		v.errorf(minIdle, CodeProxyHeader, "leave min_idle out",
			"a connection with a PROXY header belongs to one client; the proxy cannot open it in advance")
	case *minIdle > most:
		v.errorf(minIdle, CodeRange, "raise idle and per_backend to it",
			"min_idle is %d, but the pool keeps at most %d idle connections", *minIdle, most)
	}
}

func (v *validator) backends(p *Pool) {
	seen := map[string]bool{}
	for _, b := range p.Backends {
		v.distinctBackend(p, b, seen)
		seen[b.Address] = true
	}
}

// distinctBackend checks a backend, whose address must not be among those seen before.
func (v *validator) distinctBackend(p *Pool, b *Backend, seen map[string]bool) {
	v.backend(p, b)
	if b.Address != "" && seen[b.Address] {
		v.errorf(&b.Address, CodeBackendTwice, "raise its weight instead", "backend %s is listed twice%s", b.Address, inPool(p.Name))
	}
}

func inPool(name string) string {
	if name == "" {
		return ""
	}
	return fmt.Sprintf(" in pool %q", name)
}

// backend converts the address to its canonical form, which identifies the backend.
func (v *validator) backend(p *Pool, b *Backend) {
	if !v.has(&b.Address) {
		return
	}
	if file, unix := strings.CutPrefix(b.Address, "unix:"); unix {
		v.unixBackend(p, b, file)
		return
	}
	a, err := netip.ParseAddrPort(b.Address)
	switch named := err != nil && nameHasPort(b.Address); {
	case named && p.Name == "":
		v.errorf(&b.Address, CodeAddress, "write its address, or list the name under backends of the pool",
			"backend %q has a host name, which a source cannot list", b.Address)
	case named:
		b.Address = canonicalAddress(b.Address)
		p.Names = append(p.Names, b.Address)
	case err != nil:
		v.errorf(&b.Address, CodeAddress, hintForValue("pools.*.backends.*", b.Address, dnsNameHint(b.Address)),
			"backend %q is not an address or host name with a port", b.Address)
	case a.Port() == 0 || a.Addr().IsUnspecified() || a.Addr().IsMulticast():
		v.errorf(&b.Address, CodeAddress, "", "backend %q is not an address that lbd can connect to", b.Address)
	case p.Bind.IsValid() && a.Addr().Unmap().Is4() != p.Bind.Unmap().Is4():
		v.errorf(&b.Address, CodeAddress, "", "backend %s cannot be reached from %s, the pool's bind", b.Address, p.Bind)
	default:
		b.Address = canonicalAddress(b.Address)
	}
}

// canonicalAddress returns the canonical form of a backend's address. It returns text that is not a valid address
// unchanged.
func canonicalAddress(s string) string {
	a, err := netip.ParseAddrPort(s)
	switch {
	case err != nil && nameHasPort(s):
		return strings.ToLower(s)
	case err != nil:
		return s
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()).String()
}

func (v *validator) unixBackend(p *Pool, b *Backend, file string) {
	switch {
	case !path.IsAbs(file) || len(file) > maxSocketPath:
		v.errorf(&b.Address, CodeAddress, "", "backend %q: unix: needs an absolute path of at most %d bytes", b.Address, maxSocketPath)
	case p.TLS != nil && p.TLS.ServerName == "" && !p.TLS.Insecure:
		v.errorf(&b.Address, CodeServerName, "set tls.server_name",
			"backend %q has no host name to verify its certificate against", b.Address)
	}
}

func (v *validator) hash(p *Pool) {
	if p.BoundedLoad > 0 && !p.Hashes() {
		v.errorf(&p.BoundedLoad, CodeHash, "write balance: maglev",
			"bounded_load is for balance maglev and ring_hash; this pool balances by %s", p.Balance)
	}
	if p.Hash == nil {
		return
	}
	if !p.Hashes() {
		v.errorf(&p.Hash, CodeHash, "write balance: maglev",
			"hash is for balance maglev and ring_hash; this pool balances by %s", p.Balance)
	}
	if count(v.has(&p.Hash.Header), v.has(&p.Hash.Cookie), v.has(&p.Hash.Client), v.has(&p.Hash.Key)) != 1 {
		v.errorf(&p.Hash, CodeHash, "", "hash needs exactly one of header, cookie, client, key")
	}
	if v.has(&p.Hash.Client) && !p.Hash.Client {
		v.errorf(&p.Hash.Client, CodeHash, "remove hash: the client is the default", "client: false leaves nothing to hash")
	}
	for _, name := range []*string{&p.Hash.Header, &p.Hash.Cookie} {
		if v.has(name) && !validToken(*name) {
			v.errorf(name, CodeHash, "", "%q is not a name", *name)
		}
	}
	v.arrives(v.places[&p.Hash.Header], CodeHash, p.Hash.Header)
	v.hashKey(p)
	v.hashRegex(p.Hash)
}

func count(facts ...bool) int {
	n := 0
	for _, f := range facts {
		if f {
			n++
		}
	}
	return n
}

// validTarget reports whether s is valid as the target in a request line.
func validTarget(s string) bool {
	return strings.HasPrefix(s, "/") && !strings.ContainsFunc(s, func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '#' })
}

// validField reports whether s is a valid header value.
func validField(s string) bool {
	return s == strings.TrimSpace(s) && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f })
}

// validToken reports whether s is an RFC 9110 token, as methods and header names must be.
func validToken(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || strings.ContainsRune("!#$%&'*+-.^_`|~", r))
	})
}

// framing lists the headers that only the proxy sets.
var framing = []string{"connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"}

func isFraming(name string) bool { return slices.Contains(framing, strings.ToLower(name)) }
