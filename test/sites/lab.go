package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	front    = "192.0.2.10" // address of each proxy; backends use the same ports at other addresses
	patience = 8 * time.Second
)

// site is a file of examples/sites, with its requests and the peer's configuration in cases.
type site struct {
	name      string
	peer      proxy
	tlsPorts  string    // the backend ports that expect TLS
	checkPort string    // at which each backend listens as well
	failing   []string  // "BACKEND PATH" of the health checks that get a 503
	fault     [2]string // a replacement in the file that the comparison must find
}

// proxy is a program, with the lines that it needs around each configuration. FRONT and /etc/lbd/ are replaced.
type proxy struct {
	name, extension string
	before, after   string
	command         func(dir, config string) *exec.Cmd
}

var (
	haproxy = proxy{name: "HAProxy", extension: ".cfg", command: rig.HAProxyCommand, before: `global
  maxconn 100
defaults
  mode http
  timeout client 1m
  timeout server 1m
  timeout connect 10s
  timeout check 10s
  default-server inter 500ms
`}
	nginx = proxy{name: "nginx", extension: ".conf", command: rig.NginxCommand, after: "}\n", before: `daemon off;
user root; pid nginx.pid; error_log stderr;
events {}
http {
access_log off;
client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
`}
	lbd = proxy{
		name: "lbd", after: "node: { data_dir: /etc/lbd/data, run_dir: /etc/lbd/run }\nfastpath: { mode: off }\n",
		command: func(_, config string) *exec.Cmd { return exec.Command("bin/lbd", "run", "-c", config) },
	}
)

// lab has the files and certificates that all sites share.
type lab struct {
	dir     string
	ca      *certtest.Authority
	clients map[string]tls.Certificate
}

func newLab() (*lab, error) {
	dir, err := os.MkdirTemp("", "sites-")
	if err != nil {
		return nil, err
	}
	ca := certtest.New("sites")
	valid := ca.Issue(time.Hour, "alice").TLS()
	valid.Certificate = append(valid.Certificate, ca.Certificate.Raw)
	l := &lab{dir: dir, ca: ca, clients: map[string]tls.Certificate{
		"valid":   valid,
		"expired": ca.Issue(-time.Hour, "bob").TLS(),
		"foreign": certtest.New("other").Issue(time.Hour, "mallory").TLS(),
	}}
	// With this route, clients and backends can use any address.
	const script = `ip link set lo up && ip route add local 0.0.0.0/0 dev lo && ip address add ` + front + `/32 dev lo &&
		chmod 755 "$0" && touch "$0/hosts" && mount --bind "$0/hosts" /etc/hosts`
	if out, err := exec.Command("sh", "-c", script, dir).CombinedOutput(); err != nil {
		return nil, fmt.Errorf("set up the namespaces: %w: %s", err, out)
	}
	return l, writeFiles(dir, ca)
}

// compare sends the requests of a site through its peer, through lbd, and through lbd with the planted fault.
func (l *lab) compare(ctx context.Context, s site) (verdict, error) {
	own, err1 := os.ReadFile("examples/sites/" + s.name + ".yaml")
	peers, err2 := os.ReadFile("test/sites/cases/" + s.name + s.peer.extension)
	requests, err3 := readRequests("test/sites/cases/" + s.name + ".requests")
	if err := errors.Join(err1, err2, err3); err != nil {
		return verdict{}, err
	}
	text := regexp.MustCompile(`":(\d+)"`).ReplaceAllString(string(own), `"FRONT:$1"`)
	var results [3][]result
	for i, config := range []string{string(peers), text, strings.Replace(text, s.fault[0], s.fault[1], 1)} {
		b, err := l.startBackends(s, string(own))
		if err == nil {
			results[i], err = l.through(ctx, []proxy{s.peer, lbd, lbd}[i], config, b, requests)
		}
		b.close()
		if err != nil {
			return verdict{}, err
		}
	}
	if *verbose {
		for i, r := range requests {
			fmt.Println(r.place, results[1][i])
		}
	}
	v := judge(requests, results[0], results[1])
	if len(v.failures) == 0 && len(judge(requests, results[0], results[2]).failures) == 0 {
		return v, fmt.Errorf("the comparison misses the planted fault %q", s.fault[1])
	}
	return v, nil
}

// through starts a proxy, sends the requests, and stops it.
func (l *lab) through(ctx context.Context, p proxy, config string, b *backends, requests []request) ([]result, error) {
	file := filepath.Join(l.dir, p.name+".config")
	config = withFilesIn(l.dir, strings.ReplaceAll(p.before+config+p.after, "FRONT", front))
	log, err := os.Create(filepath.Join(l.dir, p.name+".log"))
	if err = errors.Join(err, os.WriteFile(file, []byte(config), 0o644), os.RemoveAll(l.dir+"/data"),
		os.RemoveAll(l.dir+"/run")); err != nil {
		return nil, err
	}
	defer log.Close()
	c := p.command(l.dir, file)
	c.Stdout, c.Stderr = log, log
	if err := c.Start(); err != nil {
		return nil, err
	}
	defer rig.Terminate(patience, c)
	for _, r := range requests {
		if err := rig.AwaitListener(net.JoinHostPort(front, r.port)); err != nil {
			return nil, fmt.Errorf("%s: %w", p.name, err)
		}
	}
	if err := rig.Until(ctx, patience, b.checksHaveFailed); err != nil {
		return nil, fmt.Errorf("%s: %w", p.name, err)
	}
	var results []result
	groups := map[string]string{} // backend of the first request
	for _, r := range requests {
		got, err := l.send(r)
		if err = errors.Join(err, ctx.Err()); err != nil {
			return nil, fmt.Errorf("%s: %s: %w", p.name, r.place, err)
		}
		b.addReceived(r.place, got)
		if first, ok := groups[r.group]; ok && r.group != "" {
			got["same backend"] = fmt.Sprint(first == got["backend"])
		} else {
			groups[r.group] = got["backend"]
		}
		results = append(results, got)
	}
	return results, nil
}
