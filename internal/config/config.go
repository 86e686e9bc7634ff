// Package config turns the YAML that an operator writes into values that the rest of lbd can trust. A mistake in
// that file can take a site down, so all checks happen here, before anything is applied, and each error has its
// line, its column and, if possible, the fix.
//
//	c, err := config.Parse(text, config.Options{File: "lbd.yaml"}) // c has all defaults; err has all errors
//	for _, change := range config.Diff(running, c) {
//		fmt.Println(change)
//	}
//
// Each key is declared once, as a struct field. The field's tags give the key's name, default and range, and its
// comment is the key's entry in the reference. SetBackend and similar functions edit the text in place, so YAML
// comments survive. Schema describes the keys to editors. A "document" in this package is the YAML text of a
// configuration.
//
// A file's prefix gives its subject: section_ declares keys, yaml_ reads the text, syntax_ parses single values,
// validate_ checks keys against each other, and hint_ holds the advice that errors give.
package config

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/clientaddr"
	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/syslog"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7/setting"
)

// Config is a whole configuration with every default filled in. A Config never changes once Parse has built it. Slices
// keep the document's order.
//
// The field comments are written for operators: the JSON schema, the reference and the manual page are generated from
// them. A comment's first sentence also appears in examples/full.yaml, and so must fit in 110 bytes. If a struct tag
// cannot express a field's default, end the comment with "Default: TEXT."
type Config struct {
	// Name, address and directories of this node.
	Node NodeSettings `yaml:"node"`
	// Worker processes, which serve the listeners.
	Workers WorkerSettings `yaml:"workers"`
	// The fast path: eBPF programs in the kernel that direct packets to a node, a worker or a backend.
	Fastpath FastpathSettings `yaml:"fastpath"`
	// How this node tells the network to send it the packets for virtual IP addresses (VIPs).
	Announce AnnounceSettings `yaml:"announce"`
	// Block lists and rate limits by source address, for all listeners and services. After `lbctl config adopt`, this
	// section is part of the configuration that all nodes share. If that configuration has no `protect` section, each
	// node uses the section in its own file.
	Protect ProtectSettings `yaml:"protect"`
	// Membership of this node in a cluster. Default: a standalone node.
	Cluster *ClusterSettings `yaml:"cluster"`
	// The daemon's log level, and the access log.
	Log LogSettings `yaml:"log"`
	// Distributed tracing of HTTP requests with OpenTelemetry. Default: no tracing, and backends get the traceparent
	// header unchanged.
	Trace *TraceSettings `yaml:"trace"`
	// Proxies whose X-Forwarded-* and Forwarded headers are trusted. lbd removes these headers from the requests of all
	// other clients. `trusted: [10.0.0.0/8]` is short for `trusted: { from: [10.0.0.0/8] }`.
	Trusted TrustedProxies `yaml:"trusted"`
	// Databases that tell the country and the autonomous system of a client. Each node reads its own files.
	GeoIP GeoIPSettings `yaml:"geoip"`
	// Headers, in addition to X-Forwarded-*, that tell backends about the proxy and the client.
	ProxyHeaders ProxyHeaderSettings `yaml:"proxy_headers"`
	// Graceful shutdown of connections.
	Drain DrainSettings `yaml:"drain"`
	// Limits on the resources that clients can use.
	Limits Limits `yaml:"limits"`
	// Memory and disks for the HTTP cache, which is used by routes with the `cache` filter.
	Cache CacheSettings `yaml:"cache"`
	// Admin API, metrics and dashboard.
	Admin AdminSettings `yaml:"admin"`

	// How lbd obtains and renews certificates from a CA. To request a certificate, set
	// `listeners.NAME.tls.certificates.acme`.
	ACME ACMESettings `yaml:"acme"`

	// Files with more listeners, routes, pools and services, such as `sites/*.yaml`. Their routes come before the
	// routes in this file. lbd reads the patterns in the order of this list, and the files of each pattern in the order
	// of their names. Relative paths are resolved against the directory of this file, even inside the included files.
	Include []string `yaml:"include" range:"0..1000"`
	// Addresses on which lbd accepts connections, by name. An address that is not assigned to any of the host's
	// interfaces (other than `lo`) is a virtual IP address (VIP). All nodes of the cluster serve a VIP.
	Listeners []*Listener `yaml:"listeners" by:"Name"`
	// Rules that assign HTTP requests to pools. The first route that matches applies.
	Routes []*Route `yaml:"routes" range:"0..100000"`
	// Groups of backends, by name.
	Pools []*Pool `yaml:"pools" by:"Name"`
	// L4 services, by name: the kernel forwards their packets to backends, without a proxy.
	Services []*Service `yaml:"services" by:"Name"`

	file     string                       // Options.File
	included []string                     // the names of the included files
	files    []fileGroup                  // the files that the document names, for ReadFiles
	uses     map[string]fileUse           // the files that grant access
	pieces   map[textDigest]*checkedPiece // checked pools and certificates, which a later parse can reuse
	misread  Errors                       // see Misread

	lacksSettings   bool // see Options.MayBeShared
	skippedSettings []string
	keyFile         fileName      // cluster.key_file, for CheckKeyFile
	substitution    *substitution // nil unless Options.Lookup is set
	noted           *noted        // nil unless Options.Notes is set
}

// NodeSettings names this node and its directories.
type NodeSettings struct {
	// Name of this node, unique in the cluster. Default: the host name.
	Name string `yaml:"name"`
	// IP address at which peers and backends reach this node. It is required for a cluster and for VIPs. Default: the
	// address in `cluster.bind`.
	Address netip.Addr `yaml:"address"`
	// Share of the cluster's new connections that this node gets, relative to the other nodes. Set it on all nodes or
	// on none. Default: the number of its worker threads.
	Weight int `yaml:"weight" range:"1..1000"`
	// Directory for state that survives a reboot. Default: $LBD_DATA_DIR if it is set; otherwise /var/lib/lbd for root,
	// and $XDG_STATE_HOME/lbd for other users.
	DataDir string `yaml:"data_dir"`
	// Directory for sockets and locks. It must be empty after a reboot, as /run is. Default: /run/lbd for root, and
	// $XDG_RUNTIME_DIR/lbd for other users.
	RunDir string `yaml:"run_dir"`
	// Absolute path of a file that sets variables, with one `NAME=VALUE` on each line. The values are literal, so quotes
	// are part of them, and they override the environment. lbd reads the file whenever it parses the configuration.
	VariablesFile string `yaml:"variables_file"`
}

// WorkerSettings sizes the worker processes.
type WorkerSettings struct {
	// Number of worker processes. With two or more, a crash of one leaves the others serving.
	Processes int `yaml:"processes" default:"2" range:"1..64"`
	// Number of threads in each worker process. `auto` divides the CPUs, or the CPU quota, among the processes,
	// and uses at most 256.
	Threads int `yaml:"threads" words:"auto=0" range:"0..256"`
	// User that worker processes run as. Without root, the setting has no effect. Default: lbd
	// if that user exists, else UID 65534.
	User string `yaml:"user"`
	// Use lbd's own TLS code to encrypt and decrypt data after the handshake. With `false`, new connections keep using
	// Go's crypto/tls. They then need more memory, and cannot move to a new worker in an upgrade.
	RecordLayer bool `yaml:"record_layer" default:"true"`
	// Make RSA signatures with the host's OpenSSL, in the helper process `lbd-signer`. With `false`, or if the helper cannot
	// run, workers make them by themselves, which is slower.
	RSASigner bool `yaml:"rsa_signer" default:"true"`
	// Keep the work for a connection close to the CPU that receives its packets. lbd binds new worker processes to NUMA
	// nodes, and assigns each connection to a thread according to its receive queue on the network card. lbd uses each
	// of these two techniques only if the host's layout gives every process or thread an equal share.
	Locality bool `yaml:"locality" default:"true"`
}

// FastpathSettings configures packet steering.
type FastpathSettings struct {
	// Mode of the XDP programs. `native` runs them in the network driver, `generic` in the kernel's
	// network stack. `auto` tries native, then generic, and continues without XDP if both fail.
	Mode terms.FastpathMode `yaml:"mode" default:"auto" one:"auto|native|generic|off"`
	// Refuse to start if the fast path cannot be loaded.
	Required bool `yaml:"required"`
	// Network interfaces that receive packets to VIPs. lbd attaches its packet-forwarding program (XDP) to them.
	// It adds the interface that carries the tunnel between nodes. With `[]` and no `announce`d interface, the fast path
	// only assigns connections to workers. Default: `announce.l2.interfaces` and the interfaces towards the routers in
	// `announce.bgp`; in a cluster with a VIP and no `announce`, those of the default routes.
	Interfaces []string `yaml:"interfaces"`
	// Directory in the BPF file system that keeps programs and maps across restarts. Default:
	// /sys/fs/bpf/lbd/NODE.
	Pins string `yaml:"pins"`
	// Maximum number of flows in all `nat` services on this node. Further new flows are dropped. A flow takes about 400
	// bytes of kernel memory.
	NATFlows int `yaml:"nat_flows" default:"262144" range:"16..4194304"`
	// Translate the packets of `nat` services in XDP where that bypasses none of your filters and qdiscs. With `false`,
	// they all pass through traffic control, where tcpdump sees them, at several times the CPU time.
	NATInXDP bool `yaml:"nat_in_xdp" default:"true"`

	findsInterfaces bool
}

// ProtectSettings selects which packets to listeners and services a node drops. If several prefixes contain a source
// address, the longest one decides.
type ProtectSettings struct {
	// Source networks whose packets are dropped. The longest matching prefix in `block` and `allow` decides. An entry
	// such as `{ file: abusers.lst }` blocks the networks in that file, except those in `allow`.
	Block []Network `yaml:"block" range:"0..30000"`
	// Source networks that are exempt from rate limits and bans. They also override a larger network in `block`. For
	// example, you can block 10.0.0.0/8 and still allow 10.1.0.0/16. The limit includes the networks in files.
	Allow []Network `yaml:"allow" range:"0..30000"`
	// Named rules that ban a client after it has received too many responses with certain statuses, such as 401. Their
	// bans apply on all nodes. The rules never ban networks in `allow`, trusted proxies, nodes or backends.
	// This key is experimental.
	Ban []*BanRule `yaml:"ban" by:"Name" range:"0..16"`
	// Prefix length of the IPv6 networks that count as one client. For example, many home connections get a /56, and
	// can use any address in it. The setting applies to this section, to `limits.per_client` and to `rate_limit`. An
	// IPv4 client is always one address, also if a translator (NAT64) presents it in 64:ff9b::/96.
	IPv6Prefix int `yaml:"ipv6_prefix" default:"64" range:"32..128"`
	// Packets per second that one client may send. TCP packets are limited only if the eBPF programs are in use (see
	// `fastpath`). 0 means no limit.
	PacketsPerSecond int `yaml:"packets_per_second" range:"0..100000000"`
	// New connections (TCP SYNs and QUIC handshakes) per second that one client may open. 0 means no limit.
	SYNsPerSecond int `yaml:"syns_per_second" range:"0..100000000"`
	// Maximum number of packets of unknown connections that each CPU forwards to other nodes per second. After nodes
	// join or leave, a node can receive a packet for a connection that it does not have. It forwards the packet to the
	// node that was responsible before the change. The limit prevents an ACK scan from flooding the nodes. 0 means no
	// limit.
	UnknownFlowsPerSecond int `yaml:"unknown_flows_per_second" default:"1000000" range:"0..100000000"`
}

// LimitsSources reports whether any source is blocked or has a limit.
func (p ProtectSettings) LimitsSources() bool {
	return len(p.Block) > 0 || p.PacketsPerSecond > 0 || p.SYNsPerSecond > 0
}

// ClusterSettings configures gossip.
type ClusterSettings struct {
	// Name of the cluster. Nodes ignore gossip from clusters with a different name.
	Name string `yaml:"name" default:"lbd"`
	// Address and port on which this node exchanges status messages with the other nodes (gossip), over UDP and TCP.
	Bind netip.AddrPort `yaml:"bind" need:"true"`
	// Addresses (host:port) of other nodes, which this node contacts to join the cluster.
	Join []string `yaml:"join"`
	// File with the keys that encrypt gossip; `lbctl cluster key new` prints a key. It is required unless `bind` is a
	// loopback address. A relative path is resolved against the directory of the configuration file.
	KeyFile string `yaml:"key_file"`
	// An existing etcd cluster that stores the shared configuration. Default: the nodes run etcd themselves after
	// `lbctl config adopt`.
	Store *StoreSettings `yaml:"store"`
}

// StoreSettings selects an etcd cluster, version 3.4 or later.
type StoreSettings struct {
	// URLs of the etcd members, such as `https://10.0.0.5:2379`. lbd uses the keys below `/cirque/NAME/`, where NAME is
	// the cluster's name.
	URL []string `yaml:"url" need:"true" range:"1..8"`
	// PEM file with the CAs that sign the members' certificates. Default: the system's CAs.
	CA string `yaml:"ca"`
	// PEM file with the client certificate.
	Cert string `yaml:"cert"`
	// PEM file with the private key of the client certificate.
	Key string `yaml:"key"`
}

// LogSettings selects levels, destinations and formats of logs.
type LogSettings struct {
	// Least severe level that the daemon logs to standard error.
	Level string `yaml:"level" default:"info" one:"debug|info|warn|error"`
	// Destination of the access log: `stdout`, an absolute path, `syslog`, or `off`. `syslog` is the socket /dev/log;
	// `unix:PATH`, `udp://HOST:PORT` and `tcp://HOST:PORT` name other syslog servers.
	Access string `yaml:"access" default:"stdout"`
	// Syslog facility.
	Facility string `yaml:"facility" default:"local0" one:"user|daemon|local0|local1|local2|local3|local4|local5|local6|local7"`
	// Format of the access log. `json` writes one object per line, and `combined` is the format of Apache and nginx.
	Format string `yaml:"format" default:"json" one:"json|combined"`
	// Extra fields in the JSON access log. Each value is a text with placeholders, such as `agent:
	// "{header.user-agent}"`.
	Fields map[string]string `yaml:"fields" range:"0..32"`
	// Query and path parameters whose values are masked in logs; `*` matches any text. The entry `default` stands for the
	// usual names of secrets, such as `*token*`, `*passw*`, `*key` and `code`. Passwords in URLs are masked too. `[]` masks nothing.
	Redact []string `yaml:"redact" default:"default" range:"0..100"`
	// Log only the network of each client, without a port: 192.0.2.77 becomes 192.0.2.0. Default: whole addresses.
	MaskClients *ClientMask `yaml:"mask_clients"`

	Templates []*placeholder.Template `yaml:"-" json:"-"` // the parsed Fields, sorted by name
	Syslog    syslog.Server           `yaml:"-" json:"-"` // the syslog server in Access, if any
}

// ClientMask says how much of a client's address the access log keeps.
type ClientMask struct {
	// Leading bits to keep of an IPv4 address, also if a translator (NAT64) presents it in 64:ff9b::/96.
	IPv4 int `yaml:"ipv4" default:"24" range:"0..32"`
	// Leading bits to keep of an IPv6 address.
	IPv6 int `yaml:"ipv6" default:"48" range:"0..128"`
}

// Mask returns the mask for the addresses of clients, or nil if the log has whole addresses.
func (l *LogSettings) Mask() *clientaddr.Mask {
	if l.MaskClients == nil {
		return nil
	}
	return &clientaddr.Mask{Bits4: l.MaskClients.IPv4, Bits6: l.MaskClients.IPv6}
}

// ProxyHeaderSettings selects the headers that describe the proxy, and which client headers reach backends.
type ProxyHeaderSettings struct {
	// Add a Forwarded header (RFC 7239) to requests, besides X-Forwarded-*.
	Forwarded bool `yaml:"forwarded"`
	// Add the `by` parameter to the Forwarded header, with the address and port to which the client connected.
	ForwardedBy bool `yaml:"forwarded_by"`
	// Set X-Real-IP to the client's address. Unlike a filter that sets the header, this works on routes with a cache.
	RealIP bool `yaml:"real_ip"`
	// Set X-Forwarded-Port to the port to which the client connected. A value from a trusted proxy is kept.
	Port bool `yaml:"port"`
	// Name of this proxy in the Via header of requests and responses. Default: no Via header.
	Via string `yaml:"via"`
	// Keep request headers whose names contain an underscore, such as gRPC metadata. CGI backends read `x_user` as
	// `x-user`, so lbd still removes such a header if the request also has the spelling with dashes, or if lbd or a filter
	// sets, removes or trusts that. Default: they are kept, unless they come from a trusted proxy, which may have
	// removed only the spelling with dashes.
	Underscores bool `yaml:"underscores"`

	DefaultUnderscores bool `yaml:"-"` // set if the document omits the key
}

// DrainSettings bounds how long open connections continue.
type DrainSettings struct {
	// Time that tunnels, TCP connections, flows, and event or gRPC streams get to finish after a drain begins. In a
	// shutdown, it also applies to requests. It does not limit connections on other nodes.
	Timeout time.Duration `yaml:"timeout" default:"30s" range:"0s..24h"`
	// Time that requests get to finish after a backend, a listener or the node begins to drain. It is never shorter than
	// `timeout`. After an upgrade or `lbctl worker drain`, an old worker has the same time for the connections that
	// cannot move to a new worker. The oldest workers exit earlier if more than 3 sets of old workers are still running,
	// for example after 4 upgrades in quick succession. They also exit earlier if all workers together use more memory
	// than `limits.memory` times `workers.processes`.
	Linger time.Duration `yaml:"linger" default:"1h" range:"0s..24h"`
}

// Limits bound the resources that clients can use.
type Limits struct {
	// Maximum number of open client connections on this node.
	Connections int `yaml:"connections" default:"100000" range:"1..10000000"`
	// Maximum number of open connections per client on this node. A client is an IPv4 address, or an IPv6 network with
	// the prefix length `protect.ipv6_prefix`. Networks in `trusted` are exempt.
	PerClient int `yaml:"per_client" default:"10000" words:"off=0" range:"0..10000000"`
	// Maximum memory of each worker process. Close to the limit, the worker closes keep-alive connections. At the
	// limit, it rejects the clients that use the most memory, and at 125 % it rejects all clients. `auto` divides 70 %
	// of the host's or control group's memory among the workers.
	Memory Bytes `yaml:"memory" words:"auto=0B" range:"0B..1TiB"`
	// Disk space in `node.data_dir` for the bodies of pools with `buffer`. Each worker process gets an equal part, of
	// which one client can take a third, and one body a quarter. lbd streams what does not fit.
	Buffer Bytes `yaml:"buffer" default:"8GiB" range:"1MiB..1TiB"`
	// Maximum size of the headers of a request or response, including the first line.
	Head Bytes `yaml:"head" default:"64KiB" range:"1KiB..1MiB"`
	// Maximum number of headers in a request or response.
	Fields int `yaml:"fields" default:"100" range:"10..10000"`
	// Maximum length of a request's URI. Longer ones get status 414.
	URI Bytes `yaml:"uri" default:"16KiB" range:"256B..1MiB"`
	// Minimum transfer rate of request and response bodies, in bytes per second. lbd disconnects a client that reads a
	// response more slowly than this for 30 s, not counting its long pauses. It also disconnects a client that uploads
	// more slowly than this for the duration of the route's `timeout.idle`. With `off`, only the timeouts apply.
	BodyRate Bytes `yaml:"body_rate" default:"256B" words:"off=0B" range:"0B..1MiB"`
	// How long lbd reads and discards the rest of a rejected upload. Some clients read nothing until they have sent the
	// whole request, and would otherwise miss the response. lbd stops earlier after 5 s of silence, or when connections
	// or memory run short.
	Linger time.Duration `yaml:"linger" default:"5m" range:"0s..24h"`
}

// CacheSettings sets the size of the HTTP cache, and whether nodes share it.
type CacheSettings struct {
	// Memory for cached responses on this node, which all workers share. `auto` takes a tenth of the host's or control
	// group's memory. The memory is allocated as the cache fills. Changing the value empties the cache. The minimum is
	// 32 MiB.
	Memory Bytes `yaml:"memory" words:"auto=0B" range:"0B..1TiB"`
	// Files that extend the cache beyond memory, one per device. They hold responses that were requested more than
	// once, and survive a reboot. A full, slow or broken device does not fail any request.
	Disk []CacheDisk `yaml:"disk" range:"0..8"`
	// Share one cache with the other nodes of the cluster that set this. For each response, one node asks the backend,
	// and the other nodes ask that node. The nodes connect to each other over TLS, at the port of `cluster.bind` plus
	// one. This key is experimental.
	Share bool `yaml:"share"`
}

// CacheDisk is a file in which the HTTP cache stores responses.
type CacheDisk struct {
	// Absolute path of the file, which lbd creates.
	File string `yaml:"file" need:"true"`
	// Size of the file, which lbd reserves on the device when it starts. For every 2 million responses on disk, the
	// index needs about 1 GiB of `memory`.
	Size Bytes `yaml:"size" need:"true" range:"256MiB..4TiB"`
	// Timeout for a read from this disk. A read that takes longer counts as a miss, and the cache asks the backend.
	Timeout time.Duration `yaml:"timeout" default:"250ms" range:"1ms..10s"`
}

// AdminSettings selects where the admin API is served.
type AdminSettings struct {
	// Unix socket of the admin API, for root and the group lbd-admin. Access to it is equivalent to root, because an
	// upgrade can execute any binary as lbd's user. Default: `node.run_dir`/lbd.sock.
	Socket string `yaml:"socket"`
	// Unix socket with read-only access for every user of the host, or `off`. It does not show
	// the configuration file. Default: off.
	ReadOnlySocket string `yaml:"read_only_socket"`
	// Group whose members may read the state, drain backends and override their weights. They may also register backends
	// in pools with `register`. If the group exists, lbd opens a separate socket for its members, such as lbd-deploy.sock,
	// in the directory of the admin socket.
	DeployGroup string `yaml:"deploy_group" default:"lbd-deploy"`
	// Address (host:port) for /metrics, /healthz, /readyz and the dashboard, or `off`. All of them are read-only. The
	// dashboard, and on a loopback address every page, needs a Host that is an IP address, localhost, this host's name or
	// one of `names`. Default: off.
	HTTP string `yaml:"http"`
	// Further host names under which `http` serves the dashboard. Other names are rejected, so that no web page can read
	// the dashboard through an operator's browser by DNS rebinding.
	Names []string `yaml:"names" range:"0..100"`
}

// Bytes is a size, written as 64KiB, 1MiB or 500.
type Bytes = setting.Bytes

// Share is a fraction between 0 and 1, written as a percentage such as 20%.
type Share = setting.Share
