package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// peer is nginx or HAProxy with the same services and drain time as lbd.
type peer struct {
	*place
	rig.Proxy
}

func newPeer(name string) (*peer, error) {
	if _, err := exec.LookPath(name); err != nil {
		return nil, err
	}
	p, err := newPlace()
	if err != nil {
		return nil, err
	}
	s := &peer{place: p, Proxy: rig.HAProxyAt(name, haproxyText, "-W")}
	if name == "nginx" {
		s.Proxy = rig.NginxAt(name, nginxText) // without "daemon off", which rules out a binary upgrade
		p.at.raw = 0                           // Debian's nginx-light has no TCP proxy
	}
	return s, s.configure(0)
}

const nginxText = `
worker_processes 2; pid {dir}/pid; error_log stderr crit; worker_shutdown_timeout 10s; worker_rlimit_nofile 20000;
events { worker_connections 10000; }
http {
  access_log off; keepalive_requests 1000000000;
  client_body_temp_path {dir}/body; proxy_temp_path {dir}/proxy; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; scgi_temp_path {dir}/s;
  map $http_upgrade $connection_upgrade { default upgrade; '' ''; }
  upstream app { server {backend}; keepalive 64; }
  server {
    listen 127.0.0.1:{web} reuseport;
    listen 127.0.0.1:{tls} ssl http2 reuseport;
    ssl_certificate {dir}/cert.pem; ssl_certificate_key {dir}/cert.key;
    location = /generation-{n} { return 410; }
    location / {
      proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Host $host;
      proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $connection_upgrade;
    }
  }
}
`

const haproxyText = `
global
  master-worker
  stats socket {dir}/sock mode 600 level admin expose-fd listeners
  pidfile {dir}/pid
  nbthread 2
  maxconn 9000
  hard-stop-after 10s
defaults
  mode http
  timeout client 75s
  timeout server 75s
  timeout connect 2s
  timeout tunnel 1h
  http-reuse always
  retries 1
  option redispatch
frontend web
  bind 127.0.0.1:{web}
  bind 127.0.0.1:{tls} ssl crt {dir}/cert.both alpn h2,http/1.1
  http-request return status 410 if { path /generation-{n} }
  default_backend app
backend app
  server one {backend}
listen raw
  mode tcp
  bind 127.0.0.1:{raw}
  server one {echo}
`

func (s *peer) file() string { return filepath.Join(s.dir, s.Name+".conf") }

func (s *peer) configure(n int) error {
	text := strings.NewReplacer("{dir}", s.dir, "{web}", strconv.Itoa(s.at.web), "{tls}", strconv.Itoa(s.at.tls),
		"{raw}", strconv.Itoa(s.at.raw), "{backend}", s.backend.Addr, "{echo}", s.echo.Addr, "{n}", strconv.Itoa(n)).Replace(s.Config)
	return os.WriteFile(s.file(), []byte(text), 0o644)
}

func (s *peer) start() error {
	if _, err := rig.StartDaemon(s.Command(s.dir, s.file()), s.log); err != nil {
		return err
	}
	return s.settle()
}

// pid returns the process ID of the current master.
func (s *peer) pid() (pid int) {
	text, _ := os.ReadFile(filepath.Join(s.dir, "pid"))
	fmt.Sscan(string(text), &pid)
	return pid
}

// workers returns the number of workers when none drains.
func (s *peer) workers() int {
	if s.Name == "nginx" {
		return 2
	}
	return 1
}

func (s *peer) settle() error {
	if poll.Until(settleTime, 20*time.Millisecond, func() bool {
		pid := s.pid()
		return pid > 0 && len(rig.Children(pid)) == s.workers()
	}) {
		return nil
	}
	return fmt.Errorf("not %d workers within %v but %v", s.workers(), settleTime, rig.Children(s.pid()))
}

// events follow the peer's manual for upgrades and reloads. Workers of HAProxy are not killed,
// because by default the master ends with them.
func (s *peer) events(p plan, random *rand.Rand, l *load) []event {
	var all []event
	for range p.reloads {
		n := random.IntN(1000)
		all = append(all, event{"reload", func() error { return s.reload(n) }})
	}
	if s.Name == "haproxy" {
		for range p.upgrades {
			all = append(all, event{"reload, which executes the program again", func() error { return s.reload(0) }})
		}
		return all
	}
	for range p.upgrades {
		all = append(all, event{"upgrade", s.upgradeNginx})
	}
	for range p.kills {
		n := random.IntN(2)
		all = append(all, event{"kill a worker", func() error { return rig.KillWorker(rig.Children(s.pid())[n], l.took) }})
	}
	return all
}

// reload waits for the new workers. Then settle waits for the end of the old ones.
func (s *peer) reload(n int) error {
	if err := s.configure(n); err != nil {
		return err
	}
	if err := syscall.Kill(s.pid(), s.Reload); err != nil {
		return err
	}
	return s.await("new workers", func() bool { return len(rig.Children(s.pid())) > s.workers() })
}

// await also returns after 3 s, because a short state may pass unseen.
func (s *peer) await(what string, ok func() bool) error {
	if !poll.Until(3*time.Second, time.Millisecond, ok) {
		fmt.Printf("        no %s seen within 3 s\n", what)
	}
	return nil
}

// upgradeNginx sends the signals of its manual: USR2, WINCH, QUIT.
func (s *peer) upgradeNginx() error {
	old := s.pid()
	if err := syscall.Kill(old, syscall.SIGUSR2); err != nil {
		return err
	}
	next := 0
	poll.Until(settleTime, 5*time.Millisecond, func() bool {
		next = s.pid()
		return next > 0 && next != old && len(rig.Children(next)) == s.workers()
	})
	if next == old {
		return errors.New("no second master")
	}
	if err := syscall.Kill(old, syscall.SIGWINCH); err != nil {
		return err
	}
	poll.Until(settleTime, 20*time.Millisecond, func() bool {
		all := rig.Children(old)
		return len(all) == 0 || len(all) == 1 && all[0] == next
	})
	if err := syscall.Kill(old, syscall.SIGQUIT); err != nil {
		return err
	}
	poll.Until(settleTime, 10*time.Millisecond, func() bool { return !alive(old) }) // nginx rejects another upgrade before its end
	return nil
}

// alive reports whether a process runs. A zombie does not.
func alive(pid int) bool {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	_, state, ok := strings.Cut(string(text), ") ")
	return err == nil && ok && state[0] != 'Z'
}
