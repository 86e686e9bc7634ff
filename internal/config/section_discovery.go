package config

import (
	"net/netip"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// Discovery finds backends of a pool besides those that it lists, in exactly one source.
type Discovery struct {
	// DNS name with a port; each A and AAAA address is a backend. The name is looked up again
	// at least every 10 s. Without `servers`, it is resolved as the host resolves it.
	DNS string `yaml:"dns"`
	// Name of SRV records, which give ports, weights and priorities. Targets with a worse
	// priority are backups.
	SRV string `yaml:"srv"`
	// File with a list of backends, as under `backends`. It is read again after each change.
	File string `yaml:"file"`
	// URL of a list of backends, in JSON or YAML as under `backends`. It is requested every 5 s. The
	// last list applies while the server sends none. The status and logs show the URL, so it must not
	// have a secret.
	HTTP string `yaml:"http"`
	// Service in Consul. Its instances are backends unless one of their checks is critical.
	Consul *ConsulService `yaml:"consul"`
	// Keys in etcd with a prefix. Each value is an address, or backends as under `backends`.
	Etcd *EtcdKeys `yaml:"etcd"`
	// Service in Kubernetes. Its ready endpoints are backends, and those that terminate are backups. The
	// token needs the permission to list and watch `endpointslices`.
	Kubernetes *KubernetesService `yaml:"kubernetes"`
	// Containers of Docker with a label, while they run and are not unhealthy.
	Docker *DockerContainers `yaml:"docker"`
	// Name of a source that your own Go program has in `daemon.Program.Discover`.
	Func string `yaml:"func" json:",omitzero"`
	// DNS servers. Default: those of /etc/resolv.conf.
	Servers []netip.AddrPort `yaml:"servers" range:"0..8"`
	// URL of the API of `consul`, `etcd`, `kubernetes` or `docker`, also `unix:/PATH`. With several, the
	// next one is used when one fails. Default: the API on this host, or that of the pod's cluster.
	URL []string `yaml:"url" range:"0..8"`
	// File with the token for the API or the server of `http`. For `etcd`, it has `USER:PASSWORD`.
	TokenFile string `yaml:"token_file"`
	// PEM file with the CAs that sign the server's certificate. Default: the system's CAs.
	CA string `yaml:"ca"`
	// PEM file with the client certificate for the server.
	Cert string `yaml:"cert"`
	// PEM file with the private key of the client certificate.
	Key string `yaml:"key"`

	UDP bool `yaml:"-"` // the source selects the port, and only UDP services use the pool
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
	// Name of the port, or its number at the pods. Default: the only TCP port, or for UDP services the only
	// UDP port.
	Port string `yaml:"port"`
}

// DockerContainers selects containers of Docker.
type DockerContainers struct {
	// Label of the containers, with or without a value. It alone is enough: `docker: edge.pool=shop`.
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
	add("func", d.Func)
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

// Sources returns the sources of a pool's backends: one for each host name, and that of discover.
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

// FoundFile is the name of the discovered backends among the files of a configuration. No
// file can have this name.
const FoundFile = "\x00found"

// MaxBackends is the maximum number of backends of a pool, and of a source of backends.
const MaxBackends = 10_000

// ParseBackends reads a list of backends, in the form of a pool's backends, from the file of
// a discovery. It skips unusable entries, and returns an error for each in skipped. A text without
// any usable entry, such as an error page, is no list: then err is an Errors.
func ParseBackends(file string, text []byte) (found []Backend, skipped Errors, err error) {
	p := newParse(Options{File: file})
	doc, problem := (&document{file: file, flat: true}).read(text)
	switch {
	case problem != nil:
		return nil, nil, Errors{problem}
	case doc.root == nil:
		return nil, nil, Errors{{Code: CodeEmpty, File: file, Message: "the file lists nothing", Hint: "write [] for no backends"}}
	}
	d, list := newDecoder(doc, p.places), field{key: "the file", low: "0", high: strconv.Itoa(MaxBackends)}
	entries := d.items(doc.root, reflect.TypeFor[Backend](), list)
	if d.checkLength(doc.root, len(entries), list); d.errs != nil {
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
		switch d.errs = p.errs; {
		case len(d.errs) >= maxErrors: // further errors would not be recorded
			return nil, nil, d.errs.sorted()
		case len(d.errs) > before:
			skipped = append(skipped, d.errs[before])
		default:
			found, seen[b.Address] = append(found, b), true
		}
	}
	if len(found) == 0 && skipped != nil {
		return nil, nil, d.errs.sorted()
	}
	return found, skipped, nil
}
