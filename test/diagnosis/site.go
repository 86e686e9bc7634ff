package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	visitorHost, backendHost = 100, 200
	diskSize                 = 32 << 20 // bytes, of the involved node
	shopServers              = 3        // the backends that the deploys restart
	apiServer, docsServer    = 3, 4
	startTime                = 2 * time.Minute
)

type site struct {
	*lan.LAN
	visitor, servers *l4test.Namespace
	backends         [5]*http.Server
	disk             string                        // mount point; "": none
	version          int                           // the version that was deployed last
	mistakes         []string                      // pairs of a text in the file of the involved node, and its replacement
	broken           sync.Map                      // the paths at which the application has a bad release
	stopVisits       map[string]context.CancelFunc // by the URL of a site in the incidents
}

func (s *site) asked() *rig.Node    { return s.Node(lan.Nodes[0]) }
func (s *site) involved() *rig.Node { return s.Node(lan.Nodes[1]) }

func backendAt(i int) string { return fmt.Sprintf("10.88.0.%d:%d", backendHost, 8001+i) }

// newSite connects the hosts. After an error, the caller closes the part that exists.
func newSite(lbd string) (s *site, err error) {
	s = new(site)
	s.LAN, err = lan.New("diagnosis", lbd, filepath.Join(filepath.Dir(lbd), "lbctl"))
	if err != nil {
		return s, err
	}
	for i, name := range lan.Nodes {
		if _, err := s.Join(name, i+1); err != nil {
			return s, err
		}
	}
	s.visitor, err = s.Join("visitor", visitorHost)
	if err != nil {
		return s, err
	}
	s.servers, err = s.Join("servers", backendHost)
	if err != nil {
		return s, err
	}
	disk := filepath.Join(s.involved().Dir, "data")
	if err := errors.Join(os.MkdirAll(disk, 0o755),
		syscall.Mount("none", disk, "tmpfs", 0, fmt.Sprint("mode=755,size=", diskSize))); err != nil {
		return s, err
	}
	s.disk = disk
	return s, errors.Join(s.startBackend(0), s.startBackend(1), s.startBackend(2), s.startBackend(apiServer), s.startBackend(docsServer))
}

func (s *site) close() error {
	if s.disk != "" {
		_ = syscall.Unmount(s.disk, syscall.MNT_DETACH) // else Close fails
	}
	return s.Close()
}

// startBackend starts a server. All pass their checks, but the first one fails half of /failing, and delays /slow.
func (s *site) startBackend(i int) error {
	var failing atomic.Int64
	s.backends[i] = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch path := r.URL.Path; {
		case s.isBroken(path):
			misbehave(w, r, i)
		case path == "/cached":
			w.Header().Set("Cache-Control", "max-age=2")
		case strings.HasPrefix(path, "/missing"), path == "/api" && i != apiServer:
			http.NotFound(w, r)
		case path == "/events":
			w.Header().Set("Content-Type", "text/event-stream")
			for range 8 {
				fmt.Fprint(w, ":\n\n")
				w.(http.Flusher).Flush()
				time.Sleep(time.Second)
			}
		case path == "/narrow", path == "/slow" && i == 0:
			time.Sleep(500 * time.Millisecond)
		case path == "/failing" && i == 0 && failing.Add(1)%2 == 0:
			w.WriteHeader(http.StatusInternalServerError)
		}
	})}
	return s.servers.Do(func() error {
		l, err := net.Listen("tcp", backendAt(i))
		if err == nil {
			go s.backends[i].Serve(l)
		}
		return err
	})
}

// configure writes the file of a node. version is the text of one route.
func (s *site) configure(node, version int) error {
	text := fmt.Sprintf(`log: { access: "off" }
listeners:
  web: { bind: ":80" }
  tls: { bind: ":443", protocol: https, tls: { certificates: [{ cert: shop.pem, key: shop.key }] } }
routes:
  - { match: { path: /version }, respond: { status: 200, body: "%d" } }
  - { match: { path: /failing }, pool: failing }
  - { match: { path: /slow }, pool: slow }
  - { match: { path: /narrow }, pool: narrow }
`+apiRoute+docsRoute+`  - { name: pay, match: { listener: [web], host: pay.example }, pool: shop }
  - { name: search, match: { path: /search }, filters: [rate_limit: { per_second: 500 }], pool: shop }
  - { name: upload, match: { path: /upload }, filters: [body: { max: 1MiB }], pool: shop }
  - { name: login, match: { path: /login }, pool: shop }
  - { name: feed, match: { path: /feed }, pool: shop }
  - { name: cached, match: { path: /cached }, filters: [cache: {}], pool: shop }
  - { name: images, match: { path: /images }, pool: images }
  - { name: wiki, match: { path: /wiki }, pool: wiki }
  - { name: calls, match: { path: /calls }, pool: calls }
  - { name: admin, match: { path: /admin }, filters: [access: { allow: [192.0.2.0/24] }], pool: shop }
  - { name: shop, match: { not: [{ host: [pay.example, unknown.example] }] }, filters: [rate_limit: { per_second: 50 }], pool: shop }
pools:
  api: { backends: [%[5]q] }
  docs: { backends: [%[6]q] }
  images: { backends: [%[2]q, %[3]q, %[4]q] }
  wiki: { backends: ["10.88.0.200:9"] }
  calls: { backends: [%[2]q] }
  shop: { check: { http: /healthz }, backends: [%[2]q, %[3]q, %[4]q] }
  failing: { backends: [%[2]q, %[3]q, %[4]q] }
  slow: { backends: [%[2]q, %[3]q, %[4]q] }
  narrow: { connections: { requests: 1 }, backends: [%[2]q] }
`, version, backendAt(0), backendAt(1), backendAt(2), backendAt(apiServer), backendAt(docsServer))
	if node == 1 {
		text = strings.NewReplacer(s.mistakes...).Replace(text)
	}
	return s.Install(lan.Nodes[node], node+1, text)
}

// start returns when the nodes serve, with healthy traffic until ctx ends.
func (s *site) start(ctx context.Context) error {
	certificate := certtest.SelfSigned(90*24*time.Hour, "shop.example")
	for i, name := range lan.Nodes {
		if err := errors.Join(s.configure(i, 0), certificate.Write(s.Node(name).Dir, "shop"), s.PowerOn(name)); err != nil {
			return err
		}
	}
	err := rig.Until(ctx, startTime, func() error {
		if status, err := s.asked().Status(); err != nil || !status.AllServe(len(lan.Nodes)) {
			return fmt.Errorf("the nodes are %+v: %v", status.Nodes, err)
		}
		return s.asked().Ctl("status")
	})
	for node := range lan.Nodes {
		for _, path := range []string{"/", "/missing", "/events"} {
			s.visit(ctx, node, path, 1)
		}
	}
	s.visitSites(ctx)
	return err
}

// clientOn returns a client on a host. It follows no redirects.
func clientOn(host *l4test.Namespace) *http.Client {
	return &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{DialContext: func(ctx context.Context, network, address string) (c net.Conn, err error) {
			err = host.Do(func() (err error) {
				c, err = new(net.Dialer).DialContext(ctx, network, address)
				return err
			})
			return c, err
		}},
	}
}

// request sends one request to a node. The URL is a path, with or without a host before it.
func request(ctx context.Context, client *http.Client, node int, url string) {
	host, path, _ := strings.Cut(url, "/")
	method, body := http.MethodGet, ""
	if path == "upload" || path == "calls" {
		method, body = http.MethodPost, strings.Repeat("x", 2000)
	}
	r, _ := http.NewRequestWithContext(ctx, method, fmt.Sprintf("http://10.88.0.%d/%s", node+1, path), strings.NewReader(body))
	r.Host = host
	if path == "calls" {
		r.Header.Set("Content-Type", "application/grpc-web")
	}
	if res, err := client.Do(r); err == nil {
		io.Copy(io.Discard, res.Body)
		res.Body.Close()
	}
}

// visit starts clients that each send up to 5 requests a second to a node, until ctx ends.
func (s *site) visit(ctx context.Context, node int, url string, clients int) {
	client := clientOn(s.visitor)
	for range clients {
		go func() {
			for pause(ctx, 200*time.Millisecond) {
				request(ctx, client, node, url)
			}
		}()
	}
}

// scan sends bursts that dwarf the visitors' traffic, until ctx ends. They get 404s from lbd and from the backends, 403s and 429s.
func (s *site) scan(ctx context.Context) {
	client := clientOn(s.servers)
	for burst := 0; pause(ctx, time.Duration(1+burst%7)*time.Second); burst++ {
		prefix := []string{"unknown.example/", "/missing/", "/admin/", "pay.example/missing/"}[burst%4]
		for i := 0; i < 500 && pause(ctx, 5*time.Millisecond); i++ {
			request(ctx, client, burst%len(lan.Nodes), fmt.Sprint(prefix, i, ".php"))
		}
	}
}

// deploy restarts a backend while it is drained. After the last backend, it changes the file of one node after the other.
func (s *site) deploy(number int) error {
	i := number % shopServers
	id := "shop/" + backendAt(i)
	if err := s.asked().Ctl("backend", "drain", "--wait", id); err != nil {
		return err
	}
	s.backends[i].Close()
	time.Sleep([]time.Duration{5 * time.Second, time.Second}[number%2]) // after the longer time, the checks have found it down
	err := errors.Join(s.startBackend(i), s.asked().Ctl("backend", "undrain", id))
	for node := 0; i == shopServers-1 && node < len(lan.Nodes) && err == nil; node++ {
		s.version = number
		err = errors.Join(s.configure(node, number), s.Node(lan.Nodes[node]).Ctl("config", "reload"))
		time.Sleep(time.Second)
	}
	return err
}
