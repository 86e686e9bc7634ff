package l7

import (
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/share"
)

// serverTLS is the TLS configuration of a listener. It belongs to a snapshot.
type serverTLS struct {
	config       *tls.Config
	ticketConfig *tls.Config // holds the session ticket keys, and returns config for each client
	domain       [32]byte    // identifies the client CA, for which session tickets are valid
	names        certificateNames
	challenges   *challenges // of the CA; nil: no certificate comes from ACME
	listener     string      // its name
	onDemand     bool        // certificates are obtained for unknown domains
}

// certificateNames finds the certificate for the server name (SNI) of a client. A name may
// have several certificates with different types of keys.
type certificateNames struct {
	exact        map[string][]*tls.Certificate
	wildcard     map[string][]*tls.Certificate // by the part after the *, which begins with a dot
	defaultNames []string                      // names of the default certificate: the first one, stored under ""
}

// httpProtocols are the application protocols (ALPN) of an HTTPS listener. curl --http1.0
// offers only the last one.
var httpProtocols = []string{"h2", "http/1.1", "http/1.0"}

// buildServerTLS builds the TLS configuration of a listener with these application protocols.
// onDemand are certificates that it does not list.
func (p *Proxy) buildServerTLS(c *config.ServerTLS, protocols []string, onDemand []config.CertificateFiles, r *secretReader) (*serverTLS, error) {
	names, err := r.index(slices.Concat(c.Certificates, onDemand))
	if err != nil {
		return nil, err
	}
	s := &serverTLS{names: names}
	s.config = &tls.Config{
		GetCertificate:              s.names.getCertificate,
		NextProtos:                  protocols,
		MinVersion:                  tls.VersionTLS12,
		DynamicRecordSizingDisabled: true, // each write is one record
	}
	if c.MinVersion == "1.3" {
		s.config.MinVersion = tls.VersionTLS13
	}
	if c.ClientCA != "" {
		pool, err := r.pool(c.ClientCA)
		if err != nil {
			return nil, err
		}
		s.config.ClientCAs, s.config.ClientAuth = pool, tls.RequireAndVerifyClientCert
	}
	s.domain = sha256.Sum256(r.files[c.ClientCA])
	s.ticketConfig = p.tickets.configFor(s.domain)
	return s, nil
}

func newCertificateNames() certificateNames {
	return certificateNames{exact: map[string][]*tls.Certificate{}, wildcard: map[string][]*tls.Certificate{}}
}

// index returns the certificates of a listener by name. A temporary one serves only the names that
// no other certificate has, so that a change of the names interrupts none of the others.
func (r *secretReader) index(files []config.CertificateFiles) (certificateNames, error) {
	n := newCertificateNames()
	var temporary []*namedPair
	defaultName := "" // of a default certificate that is temporary
	for i, f := range files {
		p, err := r.pair(f)
		switch {
		case err != nil:
			return n, err
		case !p.temporary:
			n.add(p)
			continue
		case i == 0:
			defaultName = p.names[0]
		}
		temporary = append(temporary, p)
	}
	if temporary == nil {
		return n, nil
	}
	issued := r.issued()
	for _, p := range temporary {
		for _, name := range p.names {
			n.fill(name, &p.Certificate, &issued)
		}
	}
	if defaultName != "" {
		n.exact[""] = n.find(defaultName)
	}
	return n, nil
}

// issued returns all certificates that a CA has issued, also former ones and those of other listeners.
func (r *secretReader) issued() certificateNames {
	n := newCertificateNames()
	for _, name := range slices.Sorted(maps.Keys(r.files)) {
		if !config.IsObtained(name) || name == config.ACMEFile {
			continue
		}
		if p, err := r.pair(config.CertificateFiles{Cert: name, Key: name}); err == nil && !p.temporary {
			n.add(p)
		}
	}
	return n
}

// fill registers an issued certificate for a name without any, or else a temporary one.
func (n *certificateNames) fill(name string, temporary *tls.Certificate, issued *certificateNames) {
	if n.find(name) != nil {
		return
	}
	found := issued.find(name)
	if found == nil {
		found = []*tls.Certificate{temporary}
	}
	suffix, wild := strings.CutPrefix(name, "*")
	if !wild {
		n.exact[name] = found
		return
	}
	n.wildcard[suffix] = found
	for host, list := range issued.exact {
		if _, parent, _ := strings.Cut(host, "."); "."+parent == suffix && n.exact[host] == nil {
			n.exact[host] = list
		}
	}
}

// add registers a certificate under each of its names.
func (n *certificateNames) add(p *namedPair) {
	c := &p.Certificate
	if n.exact[""] == nil {
		n.defaultNames = p.names
		n.exact[""] = []*tls.Certificate{c}
	} else if slices.ContainsFunc(p.names, func(name string) bool { return slices.Contains(n.defaultNames, name) }) {
		n.exact[""] = appendCertificate(n.exact[""], c)
	}
	for _, name := range p.names {
		if suffix, wild := strings.CutPrefix(name, "*"); wild {
			n.wildcard[suffix] = appendCertificate(n.wildcard[suffix], c)
		} else {
			n.exact[name] = appendCertificate(n.exact[name], c)
		}
	}
}

// appendCertificate adds a certificate to those of a name. If there are several, crypto/tls
// compares their leaves, and would parse them in every handshake if they were missing.
func appendCertificate(list []*tls.Certificate, c *tls.Certificate) []*tls.Certificate {
	if len(list) == 1 {
		list[0] = withLeaf(list[0])
	}
	if len(list) > 0 {
		c = withLeaf(c)
	}
	return append(list, c)
}

// getCertificate implements tls.Config.GetCertificate. It looks for the exact name, then
// for a wildcard, and then returns the default certificate.
func (n *certificateNames) getCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	found := n.find(strings.ToLower(strings.TrimSuffix(hello.ServerName, ".")))
	if found == nil {
		found = n.exact[""]
	}
	if len(found) == 1 {
		return found[0], nil // if it does not fit, crypto/tls reports why
	}
	for _, c := range found {
		if hello.SupportsCertificate(c) == nil {
			return c, nil
		}
	}
	return found[0], nil
}

// find returns the certificates for a name in lower case, or nil.
func (n *certificateNames) find(name string) []*tls.Certificate {
	found := n.exact[name]
	if found == nil {
		if dot := strings.IndexByte(name, '.'); dot > 0 {
			found = n.wildcard[name[dot:]]
		}
	}
	return found
}

// ticketKeys are the keys of session tickets. The zero value is ready to use.
type ticketKeys struct {
	mu      sync.Mutex // guards the fields below
	keys    [][32]byte // empty: each configuration creates its own keys and changes them daily
	configs map[[32]byte]*tls.Config
}

// SetTicketKeys encrypts new session tickets with the first key and accepts tickets of all
// keys. It returns an error if keys is empty. If it is never called, the proxy creates its
// own keys and changes them daily. A ticket is only valid for listeners with the same
// client CA.
func (p *Proxy) SetTicketKeys(keys [][32]byte) error {
	if len(keys) == 0 {
		return errors.New("set ticket keys: no keys given")
	}
	p.tickets.mu.Lock()
	defer p.tickets.mu.Unlock()
	p.tickets.keys = keys
	for domain, base := range p.tickets.configs {
		base.SetSessionTicketKeys(deriveKeys(keys, domain))
	}
	return nil
}

// maxTicketDomains bounds the configurations of client CAs, removed ones included. When it
// is reached, all are dropped, and every client needs one full handshake.
const maxTicketDomains = 1024

// configFor returns the configuration with the ticket keys for a client CA. It survives
// reloads.
func (t *ticketKeys) configFor(domain [32]byte) *tls.Config {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.configs[domain]; b != nil {
		return b
	}
	if t.configs == nil || len(t.configs) >= maxTicketDomains {
		t.configs = map[[32]byte]*tls.Config{}
	}
	b := &tls.Config{GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
		w := h.Conn.(*wire)
		if c := w.server.challenges.configFor(h); c != nil {
			return c, nil
		}
		server, err := w.serverFor(h.ServerName)
		return server.config, err
	}}
	if len(t.keys) > 0 {
		b.SetSessionTicketKeys(deriveKeys(t.keys, domain))
	}
	t.configs[domain] = b
	return b
}

// deriveKeys derives the keys for one client CA.
func deriveKeys(keys [][32]byte, domain [32]byte) [][32]byte {
	out := make([][32]byte, len(keys))
	for i, key := range keys {
		k, err := hkdf.Key(sha256.New, key[:], domain[:], "cirque session tickets", 32)
		if err != nil {
			panic("l7: derive a ticket key: " + err.Error()) // impossible: the lengths are fixed
		}
		out[i] = [32]byte(k)
	}
	return out
}

// handshakeConn is a client connection during its TLS handshake.
type handshakeConn struct {
	raw       loop.Conn
	transport *tlsConn
	thread    *thread
	client    *client
	timer     loop.Timer
	listIndex int // in thread.clients
	closed    bool
	hasRoutes bool // otherwise a pool receives the decrypted stream
}

// serveTLS starts the handshake with a client. Afterwards it serves HTTP/1 or HTTP/2,
// whichever was negotiated, or connects the client to a backend. received has the bytes of
// the client that were read already.
func (t *thread) serveTLS(fd int, client *client, l *listener, received []byte) {
	s := &handshakeConn{thread: t, client: client, hasRoutes: l.config.Protocol.HasRoutes()}
	if err := s.raw.Init(t.loop, fd, nil); err != nil {
		client.closed()
		return
	}
	s.transport = t.startTLS(&s.raw, func(w *wire) *tls.Conn {
		w.server, w.owner = l.secure, share.Of(client.peer())
		return tls.Server(w, l.secure.ticketConfig)
	}, s.handshakeDone)
	t.clients.add(s)
	t.loop.Set(&s.timer, t.proxy.timeouts.handshake, s)
	if len(received) > 0 {
		s.transport.Received(received)
	}
}

// handshakeDone handles the end of the handshake.
func (s *handshakeConn) handshakeDone(err error) {
	if err != nil {
		s.fail(err)
		return
	}
	s.unregister()
	s.client.security = s.transport.security()
	switch protocol := s.client.security.ALPN; {
	case protocol == acmeTLS: // the CA has seen the certificate
		s.transport.Finish()
		s.client.closed()
	case !s.hasRoutes:
		s.thread.serveDecrypted(s.transport, s.client)
	case protocol == "h2":
		s.thread.serveH2(s.transport, s.client, nil)
	default:
		s.thread.serveH1TLS(s.transport, s.client)
	}
}

// fail closes the connection after a failed handshake. crypto/tls has already sent the
// alert.
func (s *handshakeConn) fail(err error) {
	s.unregister()
	s.thread.handshakeFailed(s.client, failureReason(err), err)
	var header tls.RecordHeaderError
	if errors.As(err, &header) && header.Conn != nil && s.hasRoutes && looksLikeHTTP(header.RecordHeader) {
		s.raw.Write([]byte("HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nThis port requires HTTPS.\n"))
	}
	s.transport.Finish()
	s.client.closed()
}

// handshakeFailed counts a failed handshake, and keeps it for operators unless the client left.
func (t *thread) handshakeFailed(c *client, why string, err error) {
	t.tally.event("lbd_tls_handshake_failures_total", "listener", c.listener, "reason", why)
	if why != "client_abort" {
		t.malformed.add(stats.Rejection{Time: t.loop.Time(), Listener: strings.Clone(c.listener), Client: c.peer(),
			Version: "TLS", Reason: lb.TLSHandshake, Error: err.Error()})
	}
}

// failureReason returns the metric label for an error of a handshake.
func failureReason(err error) string {
	var certificate *tls.CertificateVerificationError
	var alert *net.OpError
	switch {
	case errors.Is(err, errTruncated), errors.Is(err, unix.ECONNRESET):
		return "client_abort"
	case errors.Is(err, errTooManyHandshakes):
		return string(lb.Overload)
	case errors.As(err, &certificate), strings.Contains(err.Error(), "didn't provide a certificate"): // the error has no type
		return "certificate"
	case errors.As(err, &alert) && alert.Op == "remote error":
		return "alert" // the client rejected the handshake
	}
	return "protocol"
}

func looksLikeHTTP(header [5]byte) bool {
	switch string(header[:]) {
	case "GET /", "HEAD ", "POST ", "PUT /", "OPTIO", "DELET", "PATCH":
		return true
	}
	return false
}

// unregister removes the connection from the list of its thread.
func (s *handshakeConn) unregister() {
	s.closed = true
	s.thread.loop.Stop(&s.timer)
	s.thread.clients.remove(s)
}

// Expired implements loop.Expirer: the handshake takes too long.
func (s *handshakeConn) Expired(*loop.Timer) {
	s.thread.tally.event("lbd_tls_handshake_failures_total", "listener", s.client.listener, "reason", string(lb.ClientTimeout))
	s.forceClose()
}

func (s *handshakeConn) drain() {} // the first response closes the connection

func (s *handshakeConn) clientAddr() netip.AddrPort { return s.client.peer() }

func (s *handshakeConn) forceClose() {
	if !s.closed {
		s.unregister()
		s.transport.Close()
		s.client.closed()
	}
}

func (s *handshakeConn) index() *int { return &s.listIndex }

func (s *handshakeConn) clientInfo() *client { return s.client }

var _ net.Conn = (*wire)(nil)
