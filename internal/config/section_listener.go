package config

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/certfile"
)

// ListenerProtocol is the protocol that clients of a listener use.
type ListenerProtocol string

// The listener protocols.
const (
	ListenHTTP  ListenerProtocol = "http"  // HTTP/1.1 and HTTP/2 with prior knowledge on one port
	ListenHTTPS ListenerProtocol = "https" // TLS with ALPN h2 and http/1.1
	ListenTCP   ListenerProtocol = "tcp"   // a byte stream to Pool
	ListenTLS   ListenerProtocol = "tls"   // a byte stream over TLS, to Pool or to a pool in ServerNames
)

// HasRoutes reports whether listeners with this protocol use routes, as http and https listeners do. By contrast, tcp
// and tls listeners pass a byte stream straight to a pool.
func (p ListenerProtocol) HasRoutes() bool { return p != ListenTCP && p != ListenTLS }

// Listener is an address that the workers serve.
type Listener struct {
	Name string         `yaml:"-"`
	Bind netip.AddrPort `yaml:"-"` // the only element of Binds, once Parse has split the listener

	// IP address and port to listen on, or a list of them. ":80" accepts IPv4 and IPv6 on all addresses of the host.
	// Each address after the first appears as a separate listener in `lbctl` and in metrics, such as `web:8080`.
	Binds []netip.AddrPort `yaml:"bind" need:"true" range:"1..64"`
	// Protocol that clients speak. `http` and `https` accept HTTP/1.1 and HTTP/2. `tcp` forwards a byte stream to
	// `pool`. `tls` decrypts any protocol over TLS, and forwards it in the same way.
	Protocol ListenerProtocol `yaml:"protocol" default:"http" one:"http|https|tcp|tls"`
	// Certificates and client authentication, for protocols `https` and `tls`.
	TLS *ServerTLS `yaml:"tls"`
	// Filters for all requests to this listener, including those that match no route. They run before the route's
	// filters, and have the same keys as `routes[].filters`, except `cache`. `tcp` and `tls` listeners permit only
	// filters that apply to connections, such as `access`.
	Filters []FilterSpec `yaml:"filters"`
	// Timeouts for all requests to this listener. A key in a route's `timeout` overrides the same key here.
	Timeout RouteTimeout `yaml:"timeout"`
	// Serve HTTP/2. With `false`, clients over TCP use HTTP/1.1, and gRPC clients fail. This key applies to `http` and
	// `https` listeners.
	HTTP2 bool `yaml:"http2" default:"true"`
	// Maximum number of concurrent requests on one HTTP/2 or HTTP/3 connection. Most clients queue further requests,
	// but Java's HttpClient fails them. A new value applies only to new connections.
	Streams int `yaml:"streams" default:"250" range:"1..10000"`
	// When lbd sends GOAWAY on an HTTP/2 connection that it is closing gracefully. `first` sends it before the
	// remaining responses, and `last` sends it after them. Most clients need `last`, but `fetch` in Node.js needs
	// `first`. `auto` selects `first` for `fetch` and the other Node.js clients that lbd recognises.
	Goaway Goaway `yaml:"goaway" default:"auto" one:"auto|first|last"`
	// Also serve HTTP/3, on the same port over UDP. Responses over TCP announce it with `Alt-Svc`. This key applies to
	// `https` listeners. It is experimental.
	HTTP3 bool `yaml:"http3"`
	// Settings for HTTP/3 handshakes.
	QUIC *QUIC `yaml:"quic"`
	// Accept the PROXY protocol, versions 1 and 2, from load balancers in front of lbd.
	ProxyProtocol *ProxyProtocol `yaml:"proxy_protocol"`
	// Pool that receives the connections, for protocols `tcp` and `tls`.
	Pool string `yaml:"pool"`
	// Map from server names (SNI) to pools, for protocol `tls`. lbd decrypts a connection, and forwards it to the pool
	// for the name that the client sent. `*.db.example` matches all names below db.example. Other connections go to
	// `pool`, or are closed if that is not set.
	ServerNames map[string]string `yaml:"server_names" range:"1..100000"`
	// Map from server names (SNI) to pools. lbd forwards connections for these names without decrypting them. This key
	// applies to `https` and `tls` listeners. `*.vpn.example` matches all names below vpn.example. A listener with
	// protocol `tls` but no `tls` section decrypts nothing, and sends all other connections to `pool`.
	Passthrough map[string]string `yaml:"passthrough" range:"1..100000"`
	// Maximum number of open connections to each of the listener's addresses on this node. `limits.connections` applies
	// as well.
	Connections int `yaml:"connections" words:"unlimited=0" range:"0..10000000"`
	// What to do with IP fragments to a VIP. With `follow`, they follow the first fragment, which must reach the same
	// node first. `drop` discards them. With `hash`, lbd ignores ports when it selects a node, so one node gets all
	// connections from a client. The value applies to all listeners and services at the address.
	Fragments Fragments `yaml:"fragments" default:"follow" one:"follow|drop|hash"`
	// Send backends the normalized path, without `//`, `/../` or needless escapes such as `%61`. Routes always match
	// the normalized path. This key applies to `http` and `https` listeners.
	Normalize bool `yaml:"normalize"`
	// Time after which a `tcp` or `tls` connection is closed if no data flows in either direction. The same
	// applies if one side reads none of the data that waits for it.
	IdleTimeout time.Duration `yaml:"idle_timeout" default:"1h" range:"1s..720h"`
	// Time without a request after which an HTTP connection is closed. An HTTP/3 connection closes up to 11s later, or
	// after 1m without a packet. Default: 75s for HTTP/1, and 5m for HTTP/2 and HTTP/3.
	KeepaliveTimeout time.Duration `yaml:"keepalive_timeout" range:"1s..24h"`
	// Time within which a client must send all headers of a request. For the first HTTP/1 request, the time starts when
	// the connection opens, or when the TLS handshake ends. The handshake has its own limit of 10s. Default: 10s.
	HeadTimeout time.Duration `yaml:"head_timeout" range:"1s..1h"`
	// Clients that receive interim responses such as 103 Early Hints. `navigations` selects browsers that load a page
	// (`Sec-Fetch-Mode: navigate`) over HTTP/2 or HTTP/3, because some other clients mistake a 103 for the final response.
	EarlyHints EarlyHints `yaml:"early_hints" default:"navigations" one:"navigations|all|off"`
	// What to do when an HTTP/1 client closes its sending side after a request. `abort` cancels the request, because
	// lbd cannot tell such a client from one that has disconnected. `serve` sends the response.
	HalfClose HalfClose `yaml:"half_close" default:"abort" one:"abort|serve"`
	// TCP congestion control for new connections, such as `cubic`. `auto` selects BBR if the kernel permits it, and
	// otherwise the host's default. HTTP/3 always uses NewReno.
	CongestionControl string `yaml:"congestion_control" default:"auto" range:"1..15"`
}

// WrittenName returns the listener's name as written in the document. For example, it is "web" for both web and
// web:8080.
func (l *Listener) WrittenName() string {
	name, _, _ := strings.Cut(l.Name, ":")
	return name
}

// HalfClose selects what happens when a client sends a FIN after a complete request.
type HalfClose string

// The values of half_close.
const (
	HalfCloseServe HalfClose = "serve"
	HalfCloseAbort HalfClose = "abort"
)

// Goaway selects when a draining HTTP/2 connection sends GOAWAY.
type Goaway string

// The values of goaway.
const (
	GoawayAuto  Goaway = "auto"
	GoawayFirst Goaway = "first"
	GoawayLast  Goaway = "last"
)

// EarlyHints selects the clients that get interim responses.
type EarlyHints string

// The values of early_hints.
const (
	EarlyHintsNavigations EarlyHints = "navigations"
	EarlyHintsAll         EarlyHints = "all"
	EarlyHintsOff         EarlyHints = "off"
)

// Fragments selects what happens to IP fragments to a VIP.
type Fragments string

// The values of fragments.
const (
	FragmentsFollow Fragments = "follow" // give the later fragments the ports of the first one
	FragmentsDrop   Fragments = "drop"
	FragmentsHash   Fragments = "hash" // accept them, and select a packet's owner by its addresses alone
)

// ServerTLS is the TLS side of an https or tls listener.
type ServerTLS struct {
	// Certificates, selected by the server name (SNI). Clients without SNI get the first. This key is required, unless
	// a Go program supplies the certificates.
	Certificates []CertificateFiles `yaml:"certificates" range:"1..100000"`
	// PEM file with CAs for client certificates. Clients must present a certificate that one of
	// them signed.
	ClientCA string `yaml:"client_ca" restricts:"true"`
	// Whether clients must present a certificate. With `optional`, clients without one are served too, but a
	// certificate that is presented must still be valid.
	ClientAuth string `yaml:"client_auth" default:"required" one:"required|optional"`
	// File with the revocation lists of the CAs in `client_ca`, in PEM or DER. When it changes, lbd closes the
	// connections that use revoked certificates.
	ClientCRL string `yaml:"client_crl" restricts:"true"`
	// DNS names whose client certificates may have the usage serverAuth in place of clientAuth. Public CAs no longer
	// issue clientAuth. The certificate must contain a name exactly as it is listed, so `*.partner.example` matches only a
	// wildcard certificate. Its chain, dates and revocation are still verified.
	ClientUsageExempt []string `yaml:"client_usage_exempt" range:"0..1000"`
	// Client certificates for single server names, such as `{ partners.example: { client_ca: partners.pem } }`. An entry
	// takes the place of the listener's `client_ca`, `client_auth` and `client_crl`. `*.b2b.example` matches all names below
	// b2b.example. A request for such a host gets a 421 unless its connection was opened for a name of the same entry.
	Names map[string]*ClientVerification `yaml:"names" range:"1..500" json:",omitempty"`
	// Reject handshakes whose server name (SNI) matches no certificate. A client without SNI is then accepted only if
	// one of the certificates names the listener's IP address.
	StrictSNI bool `yaml:"strict_sni"`
	// Oldest TLS version that clients can use.
	MinVersion string `yaml:"min_version" default:"1.2" one:"1.2|1.3"`
	// Also accept the TLS 1.2 cipher suites with AES-CBC and SHA-1, which old clients need and security scans report.
	// Without this key, clients must support AES-GCM or ChaCha20-Poly1305.
	AllowCBC bool `yaml:"allow_cbc"`
	// Application protocols (ALPN) that the backends speak, for protocol `tls`, such as `imap`. Clients that offer only
	// other protocols are rejected. With `postgresql`, the listener also accepts PostgreSQL's TLS negotiation before
	// the handshake, and its cancel requests. Default: no protocol is negotiated.
	ALPN []string `yaml:"alpn" range:"1..16"`
}

// ClientVerification says which client certificates a server name accepts.
type ClientVerification struct {
	// PEM file with the CAs for the client certificates of this name.
	ClientCA string `yaml:"client_ca" need:"true" restricts:"true"`
	// Whether clients must present a certificate. With `optional`, clients without one are served too.
	ClientAuth string `yaml:"client_auth" default:"required" one:"required|optional"`
	// File with the revocation lists of these CAs, in PEM or DER.
	ClientCRL string `yaml:"client_crl" restricts:"true"`
}

// Expanded returns the certificates, with each directory replaced by the certificates in it. files is a result of
// ReadFiles.
func (t *ServerTLS) Expanded(files map[string][]byte) []CertificateFiles {
	all := make([]CertificateFiles, 0, len(t.Certificates))
	for _, f := range t.Certificates {
		if f.Directory == "" {
			all = append(all, f)
			continue
		}
		for cert, key := range certfile.Pairs(f.Directory, files[f.Directory]) {
			if files[cert] != nil && files[key] != nil { // otherwise ReadFiles has reported an error
				all = append(all, CertificateFiles{Cert: cert, Key: key})
			}
		}
	}
	return all
}

// CertificateFiles names a PEM certificate chain and its key, a directory of such files, or the domains of a
// certificate that lbd obtains.
type CertificateFiles struct {
	// PEM file with the certificate and its chain.
	Cert string `yaml:"cert"`
	// PEM file with the private key of the certificate. Default: the key is in `cert`.
	Key string `yaml:"key"`
	// Directory of certificates, instead of `cert` and `key`. The key for a.pem is in a.key, a.pem.key or a.pem itself.
	// A subdirectory can hold fullchain.pem and privkey.pem. lbd notices when files are added or removed.
	Directory string `yaml:"directory"`
	// Domains and IP addresses of a certificate that lbd obtains and renews by ACME, instead of `cert` and `key`.
	// Until it is issued, clients get a self-signed certificate.
	ACME []string `yaml:"acme" range:"1..100"`
}

// QUIC configures HTTP/3 handshakes.
type QUIC struct {
	// Serve GET, HEAD and OPTIONS requests from returning clients one round trip earlier (0-RTT). An attacker can
	// replay such a request, so backends get it with `Early-Data: 1`, and may respond with 425.
	EarlyData bool `yaml:"early_data"`
	// When lbd sends new clients a QUIC Retry, to verify that their address is not forged. This costs one round trip.
	// With `auto`, lbd does so while a thread has at least 512 unfinished handshakes.
	Retry QUICRetry `yaml:"retry" default:"auto" one:"auto|always"`
}

// QUICRetry selects when clients get a Retry packet (RFC 9000, section 8.1.2).
type QUICRetry string

// The values of QUICRetry.
const (
	QUICRetryAuto   QUICRetry = "auto"
	QUICRetryAlways QUICRetry = "always"
)

// ProxyProtocol lists the networks whose connections begin with a PROXY header.
type ProxyProtocol struct {
	// Networks whose connections must begin with a PROXY header. Connections from other networks must not send one.
	From []Network `yaml:"from" need:"true"`
}

// Service is an L4 service: packets go to the backends without a proxy in between.
type Service struct {
	Name string `yaml:"-"`

	// VIP and port of the service. It can have a range of ports, such as `192.0.2.10:30000-30100`, or port 0 for all
	// ports that nothing else binds. With a range or port 0, packets keep their destination port, even with `nat`.
	Bind ServiceBind `yaml:"bind" need:"true"`
	// Transport protocol.
	Protocol string `yaml:"protocol" default:"tcp" one:"tcp|udp"`
	// How packets reach the backends. `gue` encapsulates them in UDP, and `ipip` in IP. `l2` sends them without
	// encapsulation, to backends on the same LAN. `nat` translates addresses and ports instead. With `nat`, backends
	// need not run `lbd agent`. However, they see a node's address instead of the client's, and reply through that
	// node.
	Forward string `yaml:"forward" default:"gue" one:"ipip|gue|l2|nat"`
	// With `client`, all flows from one client address go to the same backend. Default: each flow is assigned by its
	// addresses and ports.
	Affinity string `yaml:"affinity" one:"client"`
	// How long a client keeps its backend after its last packet, even if the pool changes. This key needs `affinity:
	// client`.
	AffinityTimeout time.Duration `yaml:"affinity_timeout" default:"5m" range:"1s..18h"`
	// Time without a packet after which lbd forgets a UDP session, or a TCP connection to a `nat` service. Default: 2m
	// for UDP, but 30s after a single exchange through `nat`; 2h4m for TCP, which is longer than the usual keepalive interval.
	IdleTimeout time.Duration `yaml:"idle_timeout" range:"1s..168h"`
	// Pool that receives the packets.
	Pool string `yaml:"pool" need:"true"`
	// What to do with IP fragments to the VIP. With `follow`, they follow the first fragment, which must reach the same
	// node first. `drop` discards them. `hash` accepts them at any node, and all flows from a client then go to
	// one backend. With `hash`, no other service of the same protocol may share the address. As an exception, UDP
	// services may share it if they have the same `pool` and the same `forward`, and do not use `nat`.
	Fragments Fragments `yaml:"fragments" default:"follow" one:"follow|drop|hash"`
}

// splitListeners turns each bind address into its own listener, so that other code sees one address per listener.
// Routes that name the original listener match all the resulting listeners.
func (c *Config) splitListeners() {
	var all []*Listener
	more := map[string][]string{} // names of the added listeners, by original name
	for _, l := range c.Listeners {
		for i, bind := range l.Binds {
			one := *l
			one.Bind, one.Binds = bind, []netip.AddrPort{bind}
			if i > 0 {
				one.Name = AddressName(l.Name, bind)
				more[l.Name] = append(more[l.Name], one.Name)
			}
			all = append(all, &one)
		}
	}
	if len(more) == 0 {
		return
	}
	c.Listeners = all
	for i, r := range c.Routes {
		names := slices.Clip(r.Match.Listener)
		for _, name := range r.Match.Listener {
			names = append(names, more[name]...)
		}
		if len(names) > len(r.Match.Listener) {
			wider := *r // copy the route, because Options.Previous may share r
			wider.Match.Listener, c.Routes[i] = names, &wider
		}
	}
}
