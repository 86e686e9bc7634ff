package certs

import (
	"bytes"
	"cmp"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// State holds the certificate state that survives configuration changes. The zero value is ready to use once MaxWait is
// set. Its methods may be called concurrently.
type State struct {
	MaxWait time.Duration // how long a handshake waits for an on-demand certificate

	tickets   ticketKeys
	requested requestedNames
	callbacks fairshare.Counter // handshakes that wait for a certificate callback

	mu        sync.Mutex // guards the fields below
	secrets   secrets    // parsed files of the most recently prepared configuration
	config    *config.Config
	listeners map[string]*Server
}

// BuildListeners returns the TLS configurations of the listeners that have one, by name, and the answers to ACME
// challenges. It fails if a certificate, key or CA file is invalid.
func (st *State) BuildListeners(cfg *config.Config, r *Files) (map[string]*Server, *Challenges, error) {
	challenges, err := newChallenges(cfg, r.Files)
	if err != nil {
		return nil, nil, err
	}
	all, onDemand := map[string]*Server{}, cfg.OnDemandCertificates(r.Files)
	for _, c := range cfg.Listeners {
		if c.TLS == nil {
			continue
		}
		protocols, more := httpProtocols, onDemand
		if c.Protocol == config.ListenTLS {
			protocols, more = c.TLS.ALPN, nil
		} else if !c.HTTP2 {
			protocols = httpProtocols[1:]
		}
		s, err := st.buildServerTLS(c.TLS, protocols, more, r)
		if err != nil {
			return nil, nil, fmt.Errorf("listener %s: %w", c.Name, err)
		}
		s.listener, s.challenges = c.Name, challenges
		s.onDemand = cfg.ACME.OnDemand != nil && c.Protocol == config.ListenHTTPS
		all[c.Name] = s
	}
	return all, challenges, nil
}

// Commit makes the result of BuildListeners current, and wakes the handshakes that are waiting for a certificate.
func (st *State) Commit(cfg *config.Config, listeners map[string]*Server) {
	st.mu.Lock()
	st.config, st.listeners = cfg, listeners
	st.mu.Unlock()
	st.requested.wake()
}

// Fixed returns a Server with the TLS configuration c. It is used for the listener that other nodes connect to.
// Handshakes on this Server do not queue behind the handshakes of new clients. c.GetConfigForClient must be set.
func Fixed(c *tls.Config) *Server {
	get := c.GetConfigForClient
	c.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		w := hello.Conn.(*tlsconn.Wire)
		if err := w.AdmitPeer(); err != nil {
			return nil, err
		}
		w.ComputeAside()
		return get(hello)
	}
	return &Server{config: c, ticketConfig: c}
}

// Accept starts a handshake, as tlsconn.Accept describes.
func (s *Server) Accept(on *tlsconn.Scheduler, raw *loop.Conn, takeOver bool, owner fairshare.Client, done func(error)) *tlsconn.Conn {
	var value any = s
	if s.Names.hasAddresses {
		local, _ := loop.LocalAddr(raw.FD()) // on error, the client gets the default certificate
		value = addressed{s, local.Addr()}
	}
	return tlsconn.Accept(on, raw, s.ticketConfig, takeOver, owner, value, done)
}

// ConfigForQUIC returns a copy of the configuration for one handshake of HTTP/3. If the client's certificate is not
// verified by crypto/tls, noteChains gets its verified chains during the handshake.
func (s *Server) ConfigForQUIC(serverName string, noteChains func([][]*x509.Certificate)) *tls.Config {
	s = s.forName(serverName)
	c := s.config.Clone()
	if len(s.usageExempt) > 0 {
		s.verifyInPlaceOfTLS(c, noteChains)
	}
	c.NextProtos = []string{"h3"}
	if keys := s.store.tickets.keysFor(s.domain); keys != nil {
		c.SetSessionTicketKeys(keys)
	}
	return c
}

// configForTCP returns the configuration for the handshake on w.
func (s *Server) configForTCP(w *tlsconn.Wire) *tls.Config {
	if s.config.ClientAuth != tls.NoClientCert {
		w.ComputeAside()
	}
	if len(s.usageExempt) == 0 {
		return s.config
	}
	c := s.config.Clone()
	s.verifyInPlaceOfTLS(c, w.NoteChains)
	return c
}

// Server is the TLS configuration of a listener. It belongs to a snapshot.
type Server struct {
	store  *State
	config *tls.Config
	// ticketConfig holds the session ticket keys. Handshakes start with this configuration, and its GetConfigForClient
	// then switches them to the listener's full configuration.
	ticketConfig *tls.Config
	domain       [32]byte // identifies the client CA; session tickets are valid only for the same CA
	Names        certificateNames
	clientFiles  [32]byte       // digest of client_ca and client_crl
	revoked      *certfile.CRLs // revoked client certificates
	usageExempt  []string       // client_usage_exempt
	challenges   *Challenges    // answers to ACME challenges; nil if no certificate comes from ACME
	listener     string         // name of the listener
	allowsCBC    bool           // see cbcSuites
	onDemand     bool           // certificates are obtained for unknown domains

	sources []func(*tls.ClientHelloInfo) (*tls.Certificate, error) // see AskFirst

	byName map[string]*Server // the entries of tls.names; see names.go
}

// certificateNames finds the certificate for the server name (SNI) of a client. A name may
// have several certificates with different types of keys.
type certificateNames struct {
	exact    map[string][]*tls.Certificate
	wildcard map[string][]*tls.Certificate // by the part after the *, which begins with a dot
	// defaultNames lists the names in the default certificate. The default is the first certificate that was added, and
	// is stored as exact[""].
	defaultNames []string

	strict        bool   // unknown names get no certificate
	hasAddresses  bool   // the `exact` map contains IP addresses
	publicAddress string // first IP address whose certificate comes from ACME, or ""
}

// httpProtocols are the application protocols (ALPN) of an HTTPS listener. curl --http1.0
// offers only the last one.
var httpProtocols = []string{"h2", "http/1.1", "http/1.0"}

// buildServerTLS builds a listener's TLS configuration, which offers the given application protocols. onDemand holds
// the certificates that were obtained on demand. They are served in addition to the listener's own.
func (st *State) buildServerTLS(c *config.ServerTLS, protocols []string, onDemand []config.CertificateFiles, r *Files) (*Server, error) {
	names, err := r.index(append(c.Expanded(r.Files), onDemand...))
	if err != nil {
		return nil, err
	}
	if names.exact[""] == nil && len(c.Certificates) > 0 {
		return nil, errors.New("its directory holds no valid certificate")
	}
	names.strict = c.StrictSNI || len(c.Certificates) == 0
	names.noteAddresses(c.Certificates)
	s := &Server{store: st, Names: names, allowsCBC: c.AllowCBC}
	s.config = &tls.Config{
		GetCertificate:              s.certificateFor,
		NextProtos:                  protocols,
		MinVersion:                  tls.VersionTLS12,
		CipherSuites:                aeadSuites.all(),
		DynamicRecordSizingDisabled: true, // each write is one record
	}
	if c.AllowCBC {
		s.config.CipherSuites = append(s.config.CipherSuites, cbcSuites.all()...)
	}
	if c.MinVersion == "1.3" {
		s.config.MinVersion = tls.VersionTLS13
	}
	if err := s.addNames(c, r); err != nil {
		return nil, err
	}
	return s, s.setClients(c.OwnVerification(), c.ClientUsageExempt, r)
}

// setClients sets how clients are verified, and with it the keys of their session tickets.
func (s *Server) setClients(c *config.ClientVerification, usageExempt []string, r *Files) error {
	s.domain = sha256.Sum256(r.Files[config.Present(r.Files, c.ClientCA)])
	s.ticketConfig = s.store.tickets.configFor(s.domain)
	if c.ClientCA == "" {
		return nil
	}
	s.usageExempt = usageExempt
	return s.verifyClients(c, r)
}

func newCertificateNames() certificateNames {
	return certificateNames{exact: map[string][]*tls.Certificate{}, wildcard: map[string][]*tls.Certificate{}}
}

// index returns a listener's certificates by name. A temporary (self-signed) certificate serves only names that no
// other certificate covers, so adding a name does not interrupt the existing names.
func (r *Files) index(files []config.CertificateFiles) (certificateNames, error) {
	n := newCertificateNames()
	var temporary []*namedPair
	defaultName := "" // set if the default certificate is temporary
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

// issued indexes all certificates that lbd has obtained by ACME. That includes the certificates of other listeners, and
// those that no listener lists any more.
func (r *Files) issued() certificateNames {
	n := newCertificateNames()
	for _, name := range slices.Sorted(maps.Keys(r.Files)) {
		if !config.IsObtained(name) || name == config.ACMEFile {
			continue
		}
		if p, err := r.pair(config.CertificateFiles{Cert: name, Key: name}); err == nil && !p.temporary {
			n.add(p)
		}
	}
	return n
}

// fill makes sure that name has a certificate. If it has none yet, fill looks for one among those that lbd has already
// obtained (`issued`). Failing that, fill uses the self-signed placeholder (`temporary`).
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

// appendCertificate adds c to the list of certificates for one name. If there are then several, it fills in their Leaf
// fields. crypto/tls needs those to choose between them, and would otherwise parse them in every handshake.
func appendCertificate(list []*tls.Certificate, c *tls.Certificate) []*tls.Certificate {
	if len(list) == 1 {
		list[0] = withLeaf(list[0])
	}
	if len(list) > 0 {
		c = withLeaf(c)
	}
	return append(list, c)
}

// GetCertificate implements tls.Config.GetCertificate. It looks for the exact name, then for a wildcard, and then
// returns the default certificate. If the client sent no name, it looks for the connection's local address. With
// strict_sni there is no default, so the result is nil, and crypto/tls sends the unrecognized_name alert.
func (n *certificateNames) GetCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	found := n.find(strings.ToLower(strings.TrimSuffix(hello.ServerName, ".")))
	if hello.ServerName == "" && (n.hasAddresses || n.strict) {
		found = n.findByAddress(hello.Conn)
	}
	if found == nil && n.strict {
		return nil, nil
	}
	if found == nil {
		found = n.exact[""]
	}
	if len(found) == 1 {
		return found[0], nil // if the client does not support this certificate, crypto/tls reports why
	}
	return bestFor(hello, found), nil
}

// bestFor returns the first valid certificate that the client supports, but ECDSA goes before RSA, whose signatures cost
// far more, unless only the one with RSA has a CA. It picks an expired certificate only as a last resort, because directories
// often keep the old certificate beside the renewed one. If the client supports none, bestFor prefers one that it could
// use with CBC, so that the log can name allow_cbc.
func bestFor(hello *tls.ClientHelloInfo, all []*tls.Certificate) *tls.Certificate {
	var withRSA, early, expired, withCBC *tls.Certificate
	now := time.Now()
	for _, c := range all {
		switch {
		case hello.SupportsCertificate(c) != nil:
			if needsCBC(hello, c) {
				withCBC = c
			}
		case c.Leaf == nil:
			return c
		case !now.Before(c.Leaf.NotAfter):
			expired = cmp.Or(expired, c)
		case now.Before(c.Leaf.NotBefore):
			early = cmp.Or(early, c)
		case c.Leaf.PublicKeyAlgorithm == x509.RSA:
			withRSA = cmp.Or(withRSA, c)
		case withRSA == nil || c.Leaf.PublicKeyAlgorithm == x509.ECDSA && (!isSelfSigned(c.Leaf) || isSelfSigned(withRSA.Leaf)):
			return c
		}
	}
	return cmp.Or(withRSA, early, expired, withCBC, all[0])
}

func isSelfSigned(c *x509.Certificate) bool { return bytes.Equal(c.RawIssuer, c.RawSubject) }

// HasCertificate reports whether a certificate names a host, which is spelt as in h1.Authority.Name. s may be nil.
func (s *Server) HasCertificate(host string) bool {
	return s != nil && host != "" && s.Names.find(strings.Trim(host, "[]")) != nil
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
	keys    [][32]byte // if empty, each configuration creates its own keys and rotates them daily
	configs map[[32]byte]*tls.Config
}

// SetTicketKeys implements proxy.Proxy.SetTicketKeys.
func (st *State) SetTicketKeys(keys [][32]byte) error {
	if len(keys) == 0 {
		return errors.New("set ticket keys: no keys given")
	}
	st.tickets.mu.Lock()
	defer st.tickets.mu.Unlock()
	st.tickets.keys = keys
	for domain, base := range st.tickets.configs {
		base.SetSessionTicketKeys(deriveKeys(keys, domain))
	}
	return nil
}

// maxTicketDomains limits how many ticket configurations are kept. There is one for each client CA, including CAs that
// are no longer configured. At the limit, all are dropped, and every client needs one full handshake.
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
		w := h.Conn.(*tlsconn.Wire)
		w.NoteServerName(h.ServerName)
		if err := w.Admit(h); err != nil {
			return nil, err
		}
		s := serverOf(w)
		if c := s.challenges.configFor(h); c != nil {
			return c, nil
		}
		// A program's GetCertificate may answer its own challenges. Such a connection ends after the handshake.
		if len(s.sources) > 0 && slices.Equal(h.SupportedProtos, []string{ACMETLS}) {
			return &tls.Config{GetCertificate: s.certificateFor, NextProtos: []string{ACMETLS}, SessionTicketsDisabled: true,
				CipherSuites: s.config.CipherSuites}, nil
		}
		return s.serverFor(w, h.ServerName).forName(h.ServerName).configForTCP(w), nil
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

// keysFor returns the keys of session tickets for a client CA, or nil if none were set.
func (t *ticketKeys) keysFor(domain [sha256.Size]byte) [][32]byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.keys) == 0 {
		return nil
	}
	return deriveKeys(t.keys, domain)
}
