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
	ListenTLS   ListenerProtocol = "tls"   // a byte stream in TLS, to Pool or to a pool of ServerNames
)

// HasRoutes reports whether clients send requests, which routes match. Other protocols are byte
// streams to a pool.
func (p ListenerProtocol) HasRoutes() bool { return p != ListenTCP && p != ListenTLS }

// Listener is an address that the workers serve.
type Listener struct {
	Name string         `yaml:"-"`
	Bind netip.AddrPort `yaml:"-"` // the element of Binds, of which Parse leaves one

	// IP address and port, or several. ":80" accepts IPv4 and IPv6 on all addresses of the host. Each
	// address after the first one is a listener of its own in `lbctl` and in metrics, such as `web:8080`.
	Binds []netip.AddrPort `yaml:"bind" need:"true" range:"1..64"`
	// Protocol of the clients. `http` and `https` accept HTTP/1.1 and HTTP/2, and `tcp` forwards a byte
	// stream to `pool`. `tls` does the same for any protocol over TLS, and decrypts the stream.
	Protocol ListenerProtocol `yaml:"protocol" default:"http" one:"http|https|tcp|tls"`
	// Certificates and client authentication, for protocols `https` and `tls`.
	TLS *ServerTLS `yaml:"tls"`
	// Filters for all requests of the listener, also those without a route. They run before the filters
	// of the route, and have the keys of `routes[].filters`, except `cache`. On `tcp` and `tls`, only `access`
	// and other filters that decide about connections.
	Filters []FilterSpec `yaml:"filters"`
	// Time limits of all requests of the listener. A key in the `timeout` of a route overrides the same key here.
	Timeout RouteTimeout `yaml:"timeout"`
	// Serve HTTP/2. With `false`, clients over TCP use HTTP/1.1, and gRPC clients fail. For `http` and `https`.
	HTTP2 bool `yaml:"http2" default:"true"`
	// Maximum number of concurrent requests on a connection of HTTP/2 or HTTP/3. Most clients queue further
	// ones, but Java's HttpClient fails them. A new value applies to new connections.
	Streams int `yaml:"streams" default:"250" range:"1..10000"`
	// Order of GOAWAY and the last responses when an HTTP/2 connection drains. Most clients need `last`, and the `fetch`
	// of Node.js needs `first`. `auto` selects `first` for requests with `User-Agent: node` or `Accept-Language: *`.
	Goaway Goaway `yaml:"goaway" default:"auto" one:"auto|first|last"`
	// Serve HTTP/3 as well, on the same port over UDP, and announce it in the other responses by
	// `Alt-Svc`. For protocol `https`.
	HTTP3 bool `yaml:"http3"`
	// Handshakes of HTTP/3.
	QUIC *QUIC `yaml:"quic"`
	// Accept the PROXY protocol, versions 1 and 2, from load balancers in front.
	ProxyProtocol *ProxyProtocol `yaml:"proxy_protocol"`
	// Pool that receives the connections, for protocols `tcp` and `tls`.
	Pool string `yaml:"pool"`
	// Pools by the server name (SNI) that the client sends, for protocol `tls`. `*.db.example` matches
	// all names below db.example. Other clients get `pool`; without it, their connections are closed.
	ServerNames map[string]string `yaml:"server_names" range:"1..100000"`
	// Pools that get connections with these server names (SNI) without decryption, for protocols
	// `https` and `tls`. `*.vpn.example` matches all names below vpn.example. A `tls` listener without
	// `tls` decrypts nothing, and `pool` gets all other connections.
	Passthrough map[string]string `yaml:"passthrough" range:"1..100000"`
	// Maximum number of open connections of each address on this node, below `limits.connections`.
	Connections int `yaml:"connections" words:"unlimited=0" range:"0..10000000"`
	// Treatment of IP fragments to a VIP. `drop` discards them. `hash` accepts them: nodes are then
	// selected by address without the port, so one node gets all connections of a client.
	// Listeners and services at one address need the same value.
	Fragments Fragments `yaml:"fragments" default:"drop" one:"drop|hash"`
	// Send backends the normalized path: without `//`, `/../` and unneeded escapes such as `%61`.
	// Routes match the normalized path in any case. For `http` and `https`.
	Normalize bool `yaml:"normalize"`
	// Time without data in both directions after which a connection without HTTP is closed. While output waits for
	// the client, `limits.body_rate` applies instead.
	IdleTimeout time.Duration `yaml:"idle_timeout" default:"1h" range:"1s..720h"`
	// Time without a request after which an HTTP connection is closed. Default: 75s for HTTP/1, and 5m for HTTP/2
	// and HTTP/3. A connection of HTTP/3 ends up to 11s later, or after 1m without a packet.
	KeepaliveTimeout time.Duration `yaml:"keepalive_timeout" range:"1s..24h"`
	// Time in which a client must send the whole head of a request. For the first request of HTTP/1 it begins with
	// the connection, or after the handshake of TLS, which has 10s of its own. Default: 10s.
	HeadTimeout time.Duration `yaml:"head_timeout" range:"1s..1h"`
	// Clients that receive interim responses such as 103 Early Hints. `h2` selects clients of
	// HTTP/2, because some HTTP/1 clients take a 103 for the final response.
	EarlyHints EarlyHints `yaml:"early_hints" default:"h2" one:"h2|all|off"`
	// Reaction to an HTTP/1 client that closes its sending side after a request. `abort` cancels
	// the request, because a client that has gone sends the same FIN; `serve` sends the response.
	HalfClose HalfClose `yaml:"half_close" default:"abort" one:"abort|serve"`
	// Congestion control of TCP for new connections, such as `cubic`. `auto` is BBR if the kernel permits it, and otherwise
	// the default of the host. HTTP/3 always uses NewReno.
	CongestionControl string `yaml:"congestion_control" default:"auto" range:"1..15"`
}

// WrittenName returns the name in the document, which the listeners for all addresses of `bind` have in common.
func (l *Listener) WrittenName() string {
	name, _, _ := strings.Cut(l.Name, ":")
	return name
}

// HalfClose selects the effect of a client's FIN behind its whole request.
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
	EarlyHintsH2  EarlyHints = "h2"
	EarlyHintsAll EarlyHints = "all"
	EarlyHintsOff EarlyHints = "off"
)

// Fragments selects the treatment of IP fragments to a VIP.
type Fragments string

// The values of fragments.
const (
	FragmentsDrop Fragments = "drop"
	FragmentsHash Fragments = "hash" // accepted: the owner of a packet depends on addresses only
)

// ServerTLS is the TLS side of an https or tls listener.
type ServerTLS struct {
	// Certificates, selected by the server name (SNI). Clients without SNI get the first. They are
	// required, unless a Go program supplies them.
	Certificates []CertificateFiles `yaml:"certificates" range:"1..100000"`
	// PEM file with CAs for client certificates. Clients must present a certificate that one of
	// them signed.
	ClientCA string `yaml:"client_ca"`
	// With `optional`, clients without a certificate are served too. One that is presented must still be valid.
	ClientAuth string `yaml:"client_auth" default:"required" one:"required|optional"`
	// File with revocation lists of the CAs in `client_ca`, in PEM or DER. When it changes, the connections of
	// revoked certificates are closed.
	ClientCRL string `yaml:"client_crl"`
	// Reject handshakes for a server name (SNI) that no certificate has. A client without SNI then needs a
	// certificate for the IP address.
	StrictSNI bool `yaml:"strict_sni"`
	// Oldest TLS version that clients can use.
	MinVersion string `yaml:"min_version" default:"1.2" one:"1.2|1.3"`
	// Application protocols (ALPN) that the backends speak, for protocol `tls`, such as `imap`.
	// Clients that offer only others are rejected. With `postgresql`, the listener also accepts the
	// negotiation of PostgreSQL before the handshake, and its cancel requests.
	// Default: no protocol is negotiated.
	ALPN []string `yaml:"alpn" range:"1..16"`
}

// Expanded returns the certificates with those of each directory in its place. files is a result of ReadFiles.
func (t *ServerTLS) Expanded(files map[string][]byte) []CertificateFiles {
	all := make([]CertificateFiles, 0, len(t.Certificates))
	for _, f := range t.Certificates {
		if f.Directory == "" {
			all = append(all, f)
			continue
		}
		for cert, key := range certfile.Pairs(f.Directory, files[f.Directory]) {
			if files[cert] != nil && files[key] != nil { // or else ReadFiles has reported it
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
	// Directory of certificates, instead of `cert` and `key`. The key of a.pem is in a.key, a.pem.key or the file itself.
	// A subdirectory can have fullchain.pem and privkey.pem. lbd follows new and removed files.
	Directory string `yaml:"directory"`
	// Domains and IP addresses of a certificate that lbd obtains and renews by ACME, instead of `cert` and `key`.
	// Until it is issued, clients get a self-signed certificate.
	ACME []string `yaml:"acme" range:"1..100"`
}

// QUIC configures the handshakes of HTTP/3.
type QUIC struct {
	// Serve GET, HEAD and OPTIONS of returning clients one round trip earlier (0-RTT). An attacker can
	// replay such a request, so backends get it with `Early-Data: 1`, and may respond with 425.
	EarlyData bool `yaml:"early_data"`
	// When new clients must prove their address, which takes one round trip. `auto`: while a thread has
	// 512 unfinished handshakes.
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
	// Networks whose connections must begin with a PROXY header. Others must not send one.
	From []netip.Prefix `yaml:"from" need:"true"`
}

// Service is an L4 service: packets go to the backends without a proxy in between.
type Service struct {
	Name string `yaml:"-"`

	// VIP and port of the service. It can have a range of ports, such as `192.0.2.10:30000-30100`, or port 0 for all
	// ports that nothing else binds. Packets to these keep their port, also with `nat`.
	Bind ServiceBind `yaml:"bind" need:"true"`
	// Transport protocol.
	Protocol string `yaml:"protocol" default:"tcp" one:"tcp|udp"`
	// Encapsulation of packets to backends. `gue` is UDP, `ipip` is IP in IP, and `l2` is none, for
	// backends in the same LAN. `nat` translates addresses and ports instead: backends need no
	// agent, see the address of a node, and reply through that node.
	Forward string `yaml:"forward" default:"gue" one:"ipip|gue|l2|nat"`
	// `client` sends all flows of a client address to one backend. Default: each flow is
	// assigned by addresses and ports.
	Affinity string `yaml:"affinity" one:"client"`
	// Time after its last packet for which a client keeps its backend although the pool changes.
	// It needs `affinity: client`.
	AffinityTimeout time.Duration `yaml:"affinity_timeout" default:"5m" range:"1s..18h"`
	// Time without a packet after which a UDP session, or a TCP connection of a `nat` service, ends.
	// Default: 30s for UDP, and 2h4m for TCP, which outlasts the usual interval of keepalives.
	IdleTimeout time.Duration `yaml:"idle_timeout" range:"1s..168h"`
	// Pool that receives the packets.
	Pool string `yaml:"pool" need:"true"`
	// Treatment of IP fragments. `drop` discards them. `hash` accepts them: all flows of a client
	// then go to one backend, and the service must be the only one of its protocol at its
	// address, unless all are UDP services with the same `pool` and `forward`, other than `nat`.
	Fragments Fragments `yaml:"fragments" default:"drop" one:"drop|hash"`
}

// splitListeners makes a listener of each address, so that other code has one address per
// listener. Routes of the first one match all of them.
func (c *Config) splitListeners() {
	var all []*Listener
	more := map[string][]string{} // names of the further listeners
	for _, l := range c.Listeners {
		for i, bind := range l.Binds {
			one := *l
			one.Bind, one.Binds = bind, []netip.AddrPort{bind}
			if i > 0 {
				one.Name += ":" + strings.TrimPrefix(bind.String(), "[::]:")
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
			wider := *r // Options.Previous may have r
			wider.Match.Listener, c.Routes[i] = names, &wider
		}
	}
}
