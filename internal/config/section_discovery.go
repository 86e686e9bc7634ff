package config

import (
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/textfile"
)

// Discovery finds backends for a pool, in addition to the backends that the pool lists. A Discovery has exactly one
// source.
type Discovery struct {
	// DNS name with a port; each A and AAAA address is a backend. The name is looked up again at least every 10 s.
	// Without `servers`, lbd uses the host's resolver configuration.
	DNS string `yaml:"dns"`
	// Name of SRV records, which give ports, weights and priorities. Targets with the lowest priority number are
	// regular backends, and all others are backups.
	SRV string `yaml:"srv"`
	// File with a list of backends, in the same form as `backends`. lbd reads it again after each change.
	File string `yaml:"file"`
	// URL that returns a list of backends, as JSON or YAML in the same form as `backends`. lbd requests it every 5 s,
	// and keeps the last list until the server returns a list again. The status and logs show the URL, so it must not
	// contain a secret.
	HTTP string `yaml:"http"`
	// Service in Consul. Its instances are backends unless one of their checks is critical. The token needs `service:read`
	// and `node:read`.
	Consul *ConsulService `yaml:"consul"`
	// Keys in etcd that share a prefix. Each value is an address, or a list in the same form as `backends`.
	Etcd *EtcdKeys `yaml:"etcd"`
	// Service in Kubernetes. Its ready endpoints are backends, and terminating endpoints are backups. The token needs
	// permission to list and watch `endpointslices`.
	Kubernetes *KubernetesService `yaml:"kubernetes"`
	// Docker containers with a label. They are backends while they are running and not unhealthy.
	Docker *DockerContainers `yaml:"docker"`
	// DNS servers for `dns` and `srv`. Default: the servers in /etc/resolv.conf.
	Servers []netip.AddrPort `yaml:"servers" range:"0..8"`
	// API URL for `consul`, `etcd`, `kubernetes` or `docker`, or `unix:/PATH`. If you list several, lbd moves to the
	// next when one fails. Default: the API on this host, or the API of the pod's cluster.
	URL []string `yaml:"url" range:"0..8"`
	// File with the token that lbd sends to the API in `url`, or to the server in `http`. For `etcd`, it contains
	// `USER:PASSWORD`.
	TokenFile string `yaml:"token_file"`
	// PEM file with the CAs that sign the discovery server's certificate. Default: the system's CAs.
	CA string `yaml:"ca"`
	// PEM file with the client certificate that lbd presents to the discovery server.
	Cert string `yaml:"cert"`
	// PEM file with the private key of the client certificate.
	Key string `yaml:"key"`

	// UDP makes the source pick a backend's UDP port instead of its TCP port. It is set if no port is configured and
	// only UDP services use the pool.
	UDP bool `yaml:"-"`
}

// ConsulService selects instances of a service in Consul.
type ConsulService struct {
	// Name of the service. The name alone is enough: `consul: web`.
	Service string `yaml:"service" need:"true" short:"true"`
	// Tags that each instance must have.
	Tag []string `yaml:"tag" range:"0..16"`
	// Datacenter of the service. Default: the Consul agent's datacenter.
	Datacenter string `yaml:"datacenter"`
}

// EtcdKeys selects keys in etcd.
type EtcdKeys struct {
	// Prefix of the keys. The prefix alone is enough: `etcd: /shop/`.
	Prefix string `yaml:"prefix" need:"true" short:"true" range:"1..1024"`
}

// KubernetesService selects endpoints of a service in Kubernetes.
type KubernetesService struct {
	// Name of the service. The name alone is enough: `kubernetes: shop`.
	Service string `yaml:"service" need:"true" short:"true"`
	// Namespace of the service. Default: the namespace of lbd's pod, or `default`.
	Namespace string `yaml:"namespace"`
	// Name of the port, or its number on the pods. Default: the only TCP port, or for UDP services the only UDP port.
	Port string `yaml:"port"`
}

// DockerContainers selects Docker containers.
type DockerContainers struct {
	// Label of the containers, with or without a value. The label alone is enough: `docker: edge.pool=shop`.
	Label string `yaml:"label" need:"true" short:"true"`
	// Port of the containers. Default: the only TCP port that a container declares, or for UDP services
	// the only UDP port.
	Port int `yaml:"port" range:"1..65535"`
	// Network whose addresses are used. Default: the network with which the container was started.
	Network string `yaml:"network"`
}

// String names the source for operators: "dns app.internal:8080". Equal sources have equal
// names.
func (d Discovery) String() string {
	var parts []string
	add := func(what string, values ...string) {
		if text := strings.Join(values, ","); text != "" {
			parts = append(parts, what+" "+text)
		}
	}
	add("dns", d.DNS)
	add("srv", d.SRV)
	add("file", d.File)
	add("http", d.HTTP)
	if c := d.Consul; c != nil {
		add("consul", c.Service)
		add("tag", c.Tag...)
		add("in", c.Datacenter)
	}
	if d.Etcd != nil {
		add("etcd", d.Etcd.Prefix)
	}
	if k := d.Kubernetes; k != nil {
		add("kubernetes", k.Service)
		add("in", k.Namespace)
		add("port", k.Port)
	}
	if c := d.Docker; c != nil {
		add("docker", c.Label)
		add("in", c.Network)
		if c.Port != 0 {
			add("port", strconv.Itoa(c.Port))
		}
	}
	if d.UDP {
		add("for", "udp")
	}
	at := slices.Clone(d.URL)
	for _, s := range d.Servers {
		at = append(at, s.String())
	}
	add("at", at...)
	add("with", slices.DeleteFunc([]string{d.TokenFile, d.CA, d.Cert, d.Key}, func(file string) bool { return file == "" })...)
	return strings.Join(parts, " ")
}

// Sources returns the sources of a pool's backends: one for each host name, plus Discover if it is set.
func (p *Pool) Sources() []Discovery {
	var all []Discovery
	for _, name := range p.Names {
		all = append(all, Discovery{DNS: name})
	}
	if p.Discover != nil {
		all = append(all, *p.Discover)
	}
	return all
}

// FoundFile is the pseudo file name for the discovered backends, used in the map of a configuration's files. No real
// file can have this name.
const FoundFile = "\x00found"

// MaxBackends is the maximum number of backends in a pool, and in a discovery source.
const MaxBackends = 10_000

// ParseBackends reads a list of backends from a discovery source. The list has the same syntax as a pool's `backends`
// key. Each invalid entry is left out, and reported in the second result. If the text is no such list, ParseBackends
// fails with an error of type Errors.
func ParseBackends(file string, text []byte) (found []Backend, skipped Errors, err error) {
	p := newParse(Options{File: file})
	doc, problem := (&document{file: file, flat: true}).read(textfile.Decode(text))
	switch {
	case problem != nil:
		return nil, nil, Errors{problem}
	case doc.refusals != nil:
		return nil, nil, doc.refusals
	case doc.root == nil:
		return nil, nil, Errors{{Code: CodeEmpty, File: file, Message: "the file lists nothing", Hint: "write [] for no backends"}}
	}
	d, list := newDecoder(doc, p.places), field{key: "the file", low: "0", high: strconv.Itoa(MaxBackends)}
	entries := d.items(doc.root, reflect.TypeFor[Backend](), list)
	d.checkLength(doc.root, len(entries), list)
	if d.errs != nil {
		return nil, nil, d.errs
	}
	v, seen := newValidator(p), map[string]bool{}
	found = make([]Backend, 0, len(entries))
	for _, entry := range entries {
		var b Backend
		clear(d.failed)
		before := len(d.errs)
		d.at("*", entry, reflect.ValueOf(&b).Elem(), list.item(""))
		p.errs, p.failed = d.errs, d.failed
		v.distinctBackend(&Pool{}, &b, seen)
		d.errs = p.errs
		switch {
		case len(d.errs) >= maxErrors:
			// The decoder has reached its limit and records no more errors, so further bad entries would look valid.
			// Reject the whole list.
			return nil, nil, d.errs.sorted()
		case len(d.errs) > before:
			skipped = append(skipped, d.errs[before])
		default:
			found, seen[b.Address] = append(found, b), true
		}
	}
	return found, skipped, nil
}
