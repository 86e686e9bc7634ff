package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/net/websocket"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	patience    = 60 * time.Second // for each change of state, on a busy machine as well
	domain      = "shop.example"
	backendHost = 200
	natPort     = 7
	echo        = "10.88.0.200:7"

	settings = `
log: { access: "off" }
announce: { l2: { interfaces: [eth0] } }
`
	// standalone takes the place of the settings that package lan writes for a cluster.
	standalone = `
node: { name: edge-1, address: 10.88.0.1, data_dir: %[1]s/data, run_dir: %[1]s/run }
workers: { processes: 1, threads: 1 }
fastpath: { required: true, interfaces: [eth0], pins: %[2]s/edge-1 }
`
	objects = `
acme: { directory: %[1]q, ca: %[2]s }
listeners:
  web:
    bind: "%[3]s:80"
    %[4]s
  tls: { bind: "%[3]s:443", protocol: https, tls: { certificates: [{ acme: [%[5]s] }] } }
  spare: { bind: ":81" }
routes: [{ pool: app }]
services:
  tcp: { bind: "%[3]s:7", protocol: tcp, forward: nat, pool: echo }
  udp: { bind: "%[3]s:7", protocol: udp, forward: nat, pool: echo }
pools:
  app: { check: { tcp: true }, sticky: session, backends: ["%[6]s"] }
  echo: { check: { tcp: true }, backends: ["%[7]s"] }
`
)

var origins = []string{"10.88.0.200:8080", "10.88.0.200:8081", "10.88.0.200:8082", "10.88.0.200:8083"}

// site is a LAN with nodes, backends, a client and a CA. A single node has its objects in its file, and a cluster shares them.
type site struct {
	*lan.Site
	release release
	ca      *lan.CA

	cookies []string // one sticky session for each backend that is not drained
	stored  facts    // as the release has reported them
}

// visit builds a site with the programs of a release, and calls use.
func visit(ctx context.Context, r release, nodes int, use func(*site) error) error {
	released, err := r.build(ctx)
	if err != nil {
		return err
	}
	plan := lan.Plan{Name: "cirque-upgrade", LBD: released, Nodes: nodes, Logs: fmt.Sprintf("bin/upgrade-logs/%s-%d", r, nodes)}
	return lan.Visit(plan, func(built *lan.Site) (err error) {
		s := &site{Site: built, release: r}
		s.ca, err = lan.StartCA(ctx, s.Client, s.Dir, lan.VIP, 90*24*time.Hour)
		defer s.ca.Close()
		if err != nil {
			return err
		}
		host, err := s.AddHost("backend", backendHost)
		if err != nil {
			return err
		}
		server := &http.Server{Handler: origin()}
		defer server.Close()
		_, err = host.ServeEcho(netip.MustParseAddrPort(echo))
		for _, address := range origins {
			err = errors.Join(err, flows.Serve(host, address, server))
		}
		if err != nil {
			return err
		}
		return use(s)
	})
}

// origin responds as flows.ServeOrigin does, and names itself in a header.
func origin() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/echo", websocket.Handler(flows.EchoWebSocket))
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Backend", fmt.Sprint(r.Context().Value(http.LocalAddrContextKey)))
		io.WriteString(w, r.RemoteAddr)
	})
	return mux
}

func (s *site) isCluster() bool         { return len(s.Names) > 1 }
func (s *site) first() *rig.Node        { return s.Node(s.Names[0]) }
func (s *site) path(name string) string { return filepath.Join(s.Dir, name) }

func (s *site) objects(listenerKeys string) string {
	return fmt.Sprintf(objects, s.ca.Directory, s.ca.File, lan.VIP, listenerKeys, domain, strings.Join(origins, `", "`), echo)
}

// configure writes the file of each node.
func (s *site) configure(objects string) error {
	if s.isCluster() {
		return s.InstallAll(settings + objects)
	}
	return s.first().Configure(fmt.Sprintf(standalone, s.first().Dir, s.Pins()) + settings + objects)
}

func (s *site) configureAndStart(ctx context.Context) error {
	if !s.isCluster() {
		return errors.Join(s.configure(s.objects("")), s.start(ctx))
	}
	if err := s.StartShared(ctx, settings); err != nil {
		return err
	}
	return s.Apply(s.objects(retiredKeys[s.release]))
}

// start starts all nodes, and waits until they answer commands.
func (s *site) start(ctx context.Context) error {
	for _, name := range s.Names {
		// After powerOff, the kernel detaches the programs in the background.
		err := rig.Until(ctx, patience, func() error {
			card, err := s.Host(name).Command("ip", "link", "show", "eth0").Output()
			if strings.Contains(string(card), "xdp") {
				return fmt.Errorf("%s still has an XDP program", name)
			}
			return err
		})
		if err = errors.Join(err, s.PowerOn(name)); err != nil {
			return err
		}
	}
	return rig.Until(ctx, patience, func() (err error) {
		for _, name := range s.Names {
			_, failure := s.Node(name).Status()
			err = errors.Join(err, failure)
		}
		return err
	})
}

// ready returns nil if every node of a cluster sees all others serve.
func (s *site) ready() error {
	if !s.isCluster() {
		return nil
	}
	return s.Ready(lan.HasOneOwner)
}

// powerOff ends all processes of the nodes, and removes what a reboot would remove.
func (s *site) powerOff() (err error) {
	for _, name := range s.Names {
		err = errors.Join(err, s.PowerOff(name), os.RemoveAll(filepath.Join(s.Node(name).Dir, "run")))
	}
	return errors.Join(err, os.RemoveAll(s.Pins()))
}

// wipe is powerOff, and removes the data directories.
func (s *site) wipe() error {
	err := s.powerOff()
	for _, name := range s.Names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(s.Node(name).Dir, "data")))
	}
	return err
}

// install replaces the programs, as a package manager does.
func (s *site) install(daemon string) error {
	return errors.Join(rig.Install(s.Binary(), daemon), rig.Install(s.Binary()+"-store", daemon+"-store"),
		rig.Install(s.path("lbctl"), filepath.Join(filepath.Dir(daemon), "lbctl")))
}

func (s *site) client(port uint16) flows.Client {
	c := flows.Client{From: s.Client, To: netip.AddrPortFrom(netip.MustParseAddr(lan.VIP), port), Pause: 100 * time.Millisecond}
	if port == 443 {
		c.TLS = &tls.Config{RootCAs: s.ca.Roots, ServerName: domain}
	}
	return c
}

// startLoad keeps HTTP connections, WebSockets and NAT flows open, while further ones come and go.
func (s *site) startLoad() *flows.Group {
	const flowsOfAKind, arrivalEvery = 12, 25 * time.Millisecond
	plain, secure, tcp := s.client(80), s.client(443), s.client(natPort)
	socket, secureSocket, udp := plain, secure, tcp
	plain.Host, secure.Host = domain, domain
	socket.WebSocket, secureSocket.WebSocket = "ws://"+domain+"/echo", "wss://"+domain+"/echo"
	udp.Network = "udp"
	clients := flows.NewGroup()
	for range flowsOfAKind {
		for _, c := range []flows.Client{plain, secure, socket, secureSocket, tcp, udp} {
			clients.Keep(c)
		}
	}
	plain.Done, tcp.Done = flows.Once, flows.Once
	clients.Arrive(arrivalEvery, plain, tcp)
	return clients
}
