package main

import (
	"bytes"
	_ "embed"
	"fmt"
	"strings"
	"text/template"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// config is a node's lbd.yaml.
func (l *lab) config(m machine) []byte {
	return l.nodeConfig(m, settings{
		LongDrain: !l.echo,
		Data:      l.path(m.Name, "data"), Run: l.path(m.Name, "run"), Key: l.path("cluster.key"), Socket: l.node(m).Socket(),
		Interface: m.uplink(), Pins: l.Pins() + "/" + m.Name, Processes: l.processes(), Threads: fmt.Sprint(l.threads()), Echo: l.echo,
		Certificate: l.certificate, NAT: l.nat,
	})
}

// settings differ between namespaces and virtual machines.
type settings struct {
	Data, Run, Key, Socket, Interface, Pins string
	Processes                               int
	Threads                                 string
	Echo                                    bool   // a TCP proxy beside the HTTP one
	LongDrain                               bool   // drain.timeout is 10m instead of its default
	NAT                                     bool   // NAT services with its pool
	Certificate                             string // an HTTP/3 listener's certificate files, without their extension; "" means none
}

//go:embed lbd.yaml.tmpl
var configText string

var configTemplate = template.Must(template.New("lbd.yaml").Parse(configText))

// nodeConfig is the lbd.yaml of a node of this topology.
func (t *topology) nodeConfig(m machine, s settings) []byte {
	var seeds, origins, echoes []string
	for _, n := range t.role("node") {
		if n.Name != m.Name {
			seeds = append(seeds, fmt.Sprintf(`"%s:%d"`, t.clusterAddress(n), gossipPort))
		}
	}
	for _, o := range t.role("backend") {
		origins = append(origins, fmt.Sprintf(`"%s:%d"`, o.address(), originPort))
		echoes = append(echoes, fmt.Sprintf(`"%s:%d"`, o.address(), originPort+1))
	}
	echo := ""
	if s.Echo {
		echo = echoOf(t.VIP).String()
	}
	var b bytes.Buffer
	err := configTemplate.Execute(&b, map[string]any{
		"Name": m.Name, "Address": m.address(), "Cluster": t.clusterAddress(m), "VIP": t.VIP, "Settings": s,
		"Gossip": gossipPort, "Metrics": metricsPort, "Seeds": strings.Join(seeds, ", "), "Origins": strings.Join(origins, ", "),
		"NAT": natOf(t.VIP), "QUIC": quicOf(t.VIP), "Echo": echo, "Echoes": strings.Join(echoes, ", "),
	})
	if err != nil {
		panic(err) // a fixed template of fixed fields
	}
	return b.Bytes()
}

// node returns the lbd of a machine.
func (l *lab) node(m machine) *rig.Node {
	n := rig.NewNode(l.lbd, l.path(m.Name))
	n.Host = l.Host(m.Name)
	return n
}
