// Package config turns the YAML that an operator writes into values that the rest of lbd can trust. A mistake in
// that file can take a site down, so all checks happen here, before anything is applied, and each error has its
// line, its column and, if possible, the fix.
//
//	c, err := config.Parse(text, config.Options{File: "lbd.yaml"}) // c has all defaults; err has all errors
//	for _, change := range config.Diff(running, c) {
//		fmt.Println(change)
//	}
//
// A key is declared once, as a field whose tags give its name, default and range, and whose comment is its
// reference. SetBackend and its siblings edit the text in place, so comments survive. Schema describes the
// language to editors.
//
// The first word of a file is its subject: section_ declares keys, yaml_ reads the text, syntax_ reads single
// values, validate_ checks keys against each other, and hint_ has the advice.
package config

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/syslog"
	"github.com/cirque-lb/lb/l7/setting"
)

// Config is a whole configuration with every default filled in. Parse builds it, and
// it never changes afterwards. Slices keep the document's order.
//
// The comment of a field describes its key to operators: Schema, the reference and the
// manual page are made from it. Its first sentence also stands in examples/full.yaml. A
// default that no tag can express comes last, as "Default: TEXT."
type Config struct {
	// Name, address and directories of this node.
	Node NodeSettings `yaml:"node"`
	// Worker processes, which serve the listeners.
	Workers WorkerSettings `yaml:"workers"`
	// Packet steering by eBPF programs in the kernel.
	Fastpath FastpathSettings `yaml:"fastpath"`
	// How the network delivers packets to VIPs.
	Announce AnnounceSettings `yaml:"announce"`
	// Blocks and rate limits by source address, for all listeners and services. It is part of a shared configuration;
	// while that has none, the section in the file of each node applies.
	Protect ProtectSettings `yaml:"protect"`
	// Membership of this node in a cluster. Default: a standalone node.
	Cluster *ClusterSettings `yaml:"cluster"`
	// Level of the daemon's log, and the access log.
	Log LogSettings `yaml:"log"`
	// Distributed tracing of HTTP requests with OpenTelemetry. Default: no tracing, and backends get
	// the header traceparent unchanged.
	Trace *TraceSettings `yaml:"trace"`
	// Proxies whose X-Forwarded-* and Forwarded headers are trusted. From other clients, the proxy removes
	// these headers. A list stands for `from`.
	Trusted TrustedProxies `yaml:"trusted"`
	// Headers that describe the proxy and the client to backends, besides X-Forwarded-*.
	ProxyHeaders ProxyHeaderSettings `yaml:"proxy_headers"`
	// Graceful shutdown of connections.
	Drain DrainSettings `yaml:"drain"`
	// Limits on the resources that clients can use.
	Limits Limits `yaml:"limits"`
	// Memory and disks of the HTTP cache, which routes with the filter `cache` use.
	Cache CacheSettings `yaml:"cache"`
	// Admin API, metrics and dashboard.
	Admin AdminSettings `yaml:"admin"`

	// CA for certificates that lbd obtains and renews by itself, see `listeners.NAME.tls.certificates.acme`.
	ACME ACMESettings `yaml:"acme"`

	// Files with further listeners, routes, pools and services, such as `sites/*.yaml`. Their routes
	// come before those of this file, in the order of the patterns and then of the names. Relative paths,
	// also those in the included files, refer to the directory of this file.
	Include []string `yaml:"include" range:"0..1000"`
	// Addresses that the workers serve, by name. An address that no interface of the host has,
	// except `lo`, is a VIP: all nodes of the cluster serve it.
	Listeners []*Listener `yaml:"listeners" by:"Name"`
	// Rules that assign HTTP requests to pools. The first route that matches applies.
	Routes []*Route `yaml:"routes" range:"0..100000"`
	// Groups of backends, by name.
	Pools []*Pool `yaml:"pools" by:"Name"`
	// L4 services, by name: the kernel forwards their packets to backends, without a proxy.
	Services []*Service `yaml:"services" by:"Name"`

	files   []fileGroup                  // the files that the document names, for ReadFiles
	pieces  map[textDigest]*checkedPiece // for Options.Previous
	keyFile fileName                     // cluster.key_file, for CheckKeyFile
	noted   *noted                       // nil without Options.Notes
}

// NodeSettings names this node and its directories.
type NodeSettings struct {
	// Name of this node, unique in the cluster. Default: the host name.
	Name string `yaml:"name"`
	// IP address at which peers and backends reach this node. A cluster and VIPs need it.
	// Default: the address of `cluster.bind`.
	Address netip.Addr `yaml:"address"`
	// Share of the cluster's new connections that this node gets, relative to the other nodes. Set it on all nodes or
	// on none. Default: the number of its worker threads.
	Weight int `yaml:"weight" range:"1..1000"`
	// Directory for state that survives a reboot. Default: $LBD_DATA_DIR, else /var/lib/lbd; without root
	// $XDG_STATE_HOME/lbd.
	DataDir string `yaml:"data_dir"`
	// Directory for sockets and locks, emptied by a reboot. Default: /run/lbd; without root
	// $XDG_RUNTIME_DIR/lbd.
	RunDir string `yaml:"run_dir"`
}

// WorkerSettings sizes the worker processes.
type WorkerSettings struct {
	// Number of worker processes. With two or more, a crash of one leaves the others serving.
	Processes int `yaml:"processes" default:"2" range:"1..64"`
	// Threads of each worker process. `auto` divides the CPUs, or a CPU quota, among the processes.
	Threads int `yaml:"threads" words:"auto=0" range:"0..256"`
	// User that worker processes run as. Without root, the setting has no effect. Default: lbd
	// if that user exists, else UID 65534.
	User string `yaml:"user"`
	// Encrypt TLS records with lbd's own record layer after the handshake. With `false`, new connections stay
	// with Go's crypto/tls: they need more memory, and cannot move to a new worker at an upgrade.
	RecordLayer bool `yaml:"record_layer" default:"true"`
	// Bind new worker processes to NUMA nodes, and select the thread of a connection by its receive queue. Both apply
	// only if the host permits equal shares.
	Locality bool `yaml:"locality" default:"true"`
}

// FastpathSettings configures packet steering.
type FastpathSettings struct {
	// Mode of the XDP programs. `native` runs them in the network driver, `generic` in the kernel's
	// network stack. `auto` tries native, then generic, and continues without XDP if both fail.
	Mode lb.FastpathMode `yaml:"mode" default:"auto" one:"auto|native|generic|off"`
	// Refuse to start if the fast path cannot be loaded.
	Required bool `yaml:"required"`
	// Network interfaces that receive packets to VIPs. Without any, no XDP program is attached
	// and the kernel only assigns connections to workers. lbd adds the interface that carries the
	// tunnel between nodes. Default: `announce.l2.interfaces`, and the
	// interfaces of the routers in `announce.bgp` if all are unnumbered.
	Interfaces []string `yaml:"interfaces"`
	// Directory in the BPF file system that keeps programs and maps across restarts. Default:
	// /sys/fs/bpf/lbd/NODE.
	Pins string `yaml:"pins"`
	// Limit of the flows of all `nat` services on this node. New flows above it are dropped. A
	// flow takes about 400 bytes of kernel memory.
	NATFlows int `yaml:"nat_flows" default:"262144" range:"16..4194304"`
}

// ProtectSettings selects the packets to listeners and services that a node drops. The longest prefix
// that contains a source address decides.
type ProtectSettings struct {
	// Source networks whose packets are dropped. The longest matching prefix decides. `{ file: abusers.lst }` stands for
	// the networks in a file, except those of `allow`.
	Block []Network `yaml:"block" range:"0..30000"`
	// Source networks without rate limits. They are exempt from bans, and from the block of a shorter prefix.
	Allow []netip.Prefix `yaml:"allow" range:"0..30000"`
	// Rules that ban clients on all nodes, by name. They never ban `allow`, trusted proxies, nodes or backends.
	Ban []*BanRule `yaml:"ban" by:"Name" range:"0..16"`
	// Prefix length of the IPv6 networks that count as one client. Many home connections have a /56, and can use all of its
	// addresses. It applies to this section, to `limits.per_client` and to `rate_limit`. An IPv4 client is one address.
	IPv6Prefix int `yaml:"ipv6_prefix" default:"64" range:"32..128"`
	// Packets per second that one client can send. For TCP it needs the fast path. 0: no limit.
	PacketsPerSecond int `yaml:"packets_per_second" range:"0..100000000"`
	// New connections (TCP SYNs, QUIC handshakes) per second and client. 0: no limit.
	SYNsPerSecond int `yaml:"syns_per_second" range:"0..100000000"`
	// Packets of unknown flows that each CPU forwards to other nodes, per second. After nodes join or
	// leave, a node forwards packets without a local connection to the previous owner of the flow.
	// The limit prevents an ACK scan from flooding the nodes. 0: no limit.
	UnknownFlowsPerSecond int `yaml:"unknown_flows_per_second" default:"1000000" range:"0..100000000"`
}

// LimitsSources reports whether any source is blocked or has a limit.
func (p ProtectSettings) LimitsSources() bool {
	return len(p.Block) > 0 || p.PacketsPerSecond > 0 || p.SYNsPerSecond > 0
}

// ClusterSettings configures gossip.
type ClusterSettings struct {
	// Name of the cluster. Nodes ignore gossip of clusters with another name.
	Name string `yaml:"name" default:"lbd"`
	// Address and port for gossip, over UDP and TCP.
	Bind netip.AddrPort `yaml:"bind" need:"true"`
	// Addresses (host:port) of other nodes, which this node contacts to join the cluster.
	Join []string `yaml:"join"`
	// File with the keys that encrypt gossip; `lbctl cluster key new` prints a key. It is
	// required unless `bind` is a loopback address. A relative path refers to the directory of the configuration.
	KeyFile string `yaml:"key_file"`
	// An existing etcd that keeps the shared configuration. Default: the nodes run one themselves after
	// `lbctl config adopt`.
	Store *StoreSettings `yaml:"store"`
}

// StoreSettings selects an etcd cluster, version 3.4 or later.
type StoreSettings struct {
	// URLs of its members, such as `https://10.0.0.5:2379`. lbd uses the keys below `/cirque/NAME/`, with the
	// name of the cluster.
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
	// Facility for syslog.
	Facility string `yaml:"facility" default:"local0" one:"user|daemon|local0|local1|local2|local3|local4|local5|local6|local7"`
	// Format of the access log. `json` writes one object per line, `combined` the format of Apache
	// and nginx.
	Format string `yaml:"format" default:"json" one:"json|combined"`
	// Further fields of JSON lines, each a text with placeholders, such as `agent: "{header.user-agent}"`.
	Fields map[string]string `yaml:"fields" range:"0..32"`
	// Query parameters whose values are masked in logs; `*` stands for any text. `default` stands for the usual
	// names of secrets, such as `*token*`, `*passw*`, `*key` and `code`. `[]` masks nothing.
	Redact []string `yaml:"redact" default:"default" range:"0..100"`

	Templates []*placeholder.Template `yaml:"-" json:"-"` // of Fields, in the order of their names
	Syslog    syslog.Server           `yaml:"-" json:"-"` // that Access names, if any
}

// ProxyHeaderSettings selects headers that describe the proxy, and the client headers
// that backends receive.
type ProxyHeaderSettings struct {
	// Add a Forwarded header (RFC 7239) to requests, besides X-Forwarded-*.
	Forwarded bool `yaml:"forwarded"`
	// Add `by` to that header: the address and port to which the client connected.
	ForwardedBy bool `yaml:"forwarded_by"`
	// Set X-Real-IP to the address of the client. Unlike a filter that sets it, this works on routes with a cache.
	RealIP bool `yaml:"real_ip"`
	// Set X-Forwarded-Port to the port to which the client has connected. The value of a trusted proxy stays.
	Port bool `yaml:"port"`
	// Name of this proxy in the Via header of requests and responses. Default: no Via header.
	Via string `yaml:"via"`
	// Keep request headers whose names contain an underscore, such as gRPC metadata. CGI
	// backends read `x_user` as `x-user`, so a client could forge a header that a filter sets.
	// Names that resemble headers of the proxy, such as `x_forwarded_for`, are always removed.
	Underscores bool `yaml:"underscores"`
}

// DrainSettings bounds how long open connections continue.
type DrainSettings struct {
	// Time that open connections get to finish after a shutdown or a drain begins. It does not
	// limit the connections of other nodes.
	Timeout time.Duration `yaml:"timeout" default:"30s" range:"0s..24h"`
	// Time for which an old worker serves the connections that cannot move to a new one. It begins with
	// an upgrade or `lbctl worker drain`, and is at least `timeout`. The oldest workers end earlier if
	// more than 3 sets linger, or if all workers together exceed `limits.memory` times `workers.processes`.
	Linger time.Duration `yaml:"linger" default:"1h" range:"0s..24h"`
}

// Limits bound the resources that clients can use.
type Limits struct {
	// Maximum number of open client connections on this node.
	Connections int `yaml:"connections" default:"100000" range:"1..10000000"`
	// Maximum number of open connections per client on this node. A client is an IPv4 address or
	// an IPv6 network of the size `protect.ipv6_prefix`. Networks in `trusted` have no such limit.
	PerClient int `yaml:"per_client" default:"10000" words:"off=0" range:"0..10000000"`
	// Maximum memory of each worker process. Close to the limit, keep-alive connections are closed; at
	// the limit, the largest clients are rejected, and at 125 % of it all clients. `auto` divides 70 % of
	// the memory of the host or control group among the workers.
	Memory Bytes `yaml:"memory" words:"auto=0B" range:"0B..1TiB"`
	// Maximum size of a request's or response's headers, with the first line.
	Head Bytes `yaml:"head" default:"64KiB" range:"1KiB..1MiB"`
	// Maximum number of headers in a request or response.
	Fields int `yaml:"fields" default:"100" range:"10..10000"`
	// Maximum length of a request's URI. Longer ones get status 414.
	URI Bytes `yaml:"uri" default:"16KiB" range:"256B..1MiB"`
	// Minimum transfer rate of request and response bodies, in bytes per second. A client that
	// sends or reads more slowly for 30 s is disconnected (for a request body: for the
	// `timeout.idle` of its route). `off` only limits silence.
	BodyRate Bytes `yaml:"body_rate" default:"256B" words:"off=0B" range:"0B..1MiB"`
	// Time to read and discard the rest of a rejected upload. A client that sends its whole
	// request first can then still receive the response. Reading ends earlier after 5 s of
	// silence, and while connections or memory run short.
	Linger time.Duration `yaml:"linger" default:"5m" range:"0s..24h"`
}

// CacheSettings sizes the HTTP cache and shares it.
type CacheSettings struct {
	// Memory for cached responses on this node, which all workers share. `auto` takes a tenth of the
	// memory of the host or control group. The system provides it as the cache fills. A new value
	// empties it. The minimum is 32 MiB.
	Memory Bytes `yaml:"memory" words:"auto=0B" range:"0B..1TiB"`
	// Files that extend the memory, one per device. They keep responses that were requested more
	// than once, also over a restart of the host. A full, slow or broken device fails no request.
	Disk []CacheDisk `yaml:"disk" range:"0..8"`
	// Share one cache with the nodes of the cluster that also set this. Each response is owned by one
	// node, which fetches it for all. The nodes connect over TLS to the port of
	// `cluster.bind` plus one.
	Share bool `yaml:"share"`
}

// CacheDisk is a file of the HTTP cache.
type CacheDisk struct {
	// Absolute path of the file, which lbd creates. The systemd unit permits files below
	// /var/cache/lbd; for others, add their directory to ReadWritePaths=.
	File string `yaml:"file" need:"true"`
	// Size of the file, which lbd reserves on the device when it starts. The index needs about 1 GiB
	// of `memory` for 2 million responses on disks.
	Size Bytes `yaml:"size" need:"true" range:"256MiB..4TiB"`
	// Time after which a read counts as a miss, and the cache asks the backend.
	Timeout time.Duration `yaml:"timeout" default:"250ms" range:"1ms..10s"`
}

// AdminSettings selects where the admin API is served.
type AdminSettings struct {
	// Unix socket of the admin API, for root and the group lbd-admin. Access to it is equivalent
	// to root, because an upgrade executes a program as the user of lbd. Default:
	// `node.run_dir`/lbd.sock.
	Socket string `yaml:"socket"`
	// Unix socket with read-only access for every user of the host, or `off`. It does not show
	// the configuration file. Default: off.
	ReadOnlySocket string `yaml:"read_only_socket"`
	// Group whose members may read the state, and drain and weigh backends. If the host has it, lbd opens a socket
	// for it beside the admin socket, such as lbd-deploy.sock.
	DeployGroup string `yaml:"deploy_group" default:"lbd-deploy"`
	// Address (host:port) for /metrics, /healthz, /readyz and the dashboard, or `off`. All of
	// them are read-only. At a loopback address, the server only accepts requests whose host is
	// an IP address or localhost. Default: off.
	HTTP string `yaml:"http"`
}

// Bytes is a size; the document may say 64KiB, 1MiB, 500.
type Bytes = setting.Bytes

// Share is a fraction between 0 and 1; the document says 20%.
type Share = setting.Share
