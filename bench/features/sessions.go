package main

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

var sticky = experiment{
	name: "sticky sessions",
	rows: []string{"sessions over 2 nodes: a new backend, a drain, new processes"},
	configs: map[string]string{
		"lbd": `
  - pool: app
pools:
  app:
    sticky: { cookie: edge }
    backends:
      #new - "{new}"
       - "{origin}"
       - "{helper}"`,
		"haproxy": `
  default_backend sessions
backend sessions
  balance roundrobin
  cookie edge insert indirect nocache
  #new server c {new} cookie c
  server a {origin} cookie a #drain weight 0
  server b {helper} cookie b`,
	},
	run: runSticky,
}

func runSticky(t *trial) ([]result, error) {
	drained := addressOf(t.backend(""))
	if err := t.start(2, drained, addressOf(t.backend("")), "{new}", addressOf(t.backend(""))); err != nil {
		return nil, err
	}
	var sessions [users]struct {
		cookie, backend string
		requests        int
	}
	return sessionsDuring(func() error {
		return errors.Join(t.reload("#new", ""), t.change([]string{"backend", "drain", "app/" + drained}, "#drain", ""), t.replaceProcesses())
	}, func(user int) error {
		s := &sessions[user]
		s.requests++
		r := get(t.client, t.nodes[(user+s.requests)%2].H2, http.Header{"Cookie": {s.cookie}})
		cookie, _, _ := strings.Cut(r.header.Get("Set-Cookie"), ";")
		s.cookie, s.backend = cmp.Or(cookie, s.cookie), cmp.Or(s.backend, r.header.Get("Backend"))
		if r.header.Get("Backend") != s.backend {
			return errors.New("another backend")
		}
		return r.is(200, "")
	})
}

// change runs a command on each node of lbd. Other proxies reload with the replaced texts.
func (t *trial) change(command []string, pairs ...string) error {
	if t.proxy != "lbd" {
		return t.reload(pairs...)
	}
	for _, n := range t.nodes {
		if _, err := lbctl(n, command...); err != nil {
			return err
		}
	}
	return nil
}

// replaceProcesses upgrades lbd. HAProxy and nginx start new processes for each reload.
func (t *trial) replaceProcesses() error {
	if t.proxy != "lbd" {
		return t.reload()
	}
	for _, n := range t.nodes {
		old := rig.Family(n.Pid)
		if _, err := lbctl(n, "upgrade"); err != nil {
			return err
		}
		// The option --wait would wait for the end of the connections.
		err := until(func() error {
			out, err := lbctl(n, "worker", "list", "-o", "json")
			var workers []api.Worker
			if err := errors.Join(err, json.Unmarshal([]byte(out), &workers)); err != nil {
				return err
			}
			if !slices.ContainsFunc(workers, func(w api.Worker) bool { return len(w.Slots) > 0 && !slices.Contains(old, w.PID) }) {
				return fmt.Errorf("no new worker serves: %s", out)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// sessionsDuring is like during, but counts the users that had any error.
func sessionsDuring(events func() error, act func(user int) error) ([]result, error) {
	var failed [users]error
	_, err := during(events, func(user int) error {
		failed[user] = cmp.Or(failed[user], act(user))
		return failed[user]
	})
	return []result{round(users, func(user int) error { return failed[user] })}, err
}

// Both peers select by name first, and decrypt at a second listener.
var streams = experiment{
	name: "TCP by server name",
	rows: []string{"connections, half of them decrypted: 5 reloads, new processes"},
	configs: map[string]string{
		"lbd": lbdPools,
		"haproxy": `
  mode tcp
  tcp-request inspect-delay 20s
  tcp-request content accept if { req.ssl_hello_type 1 }
  use_backend vpn if { req.ssl_sni vpn.example }
  default_backend decrypt
backend vpn
  mode tcp
  server one {helper}
backend decrypt
  mode tcp
  server one unix@{dir}/decrypt
listen mail
  mode tcp
  bind unix@{dir}/decrypt ssl crt {files}/mail.both
  server one {origin}`,
		"nginx": `}
stream {
  map $ssl_preread_server_name $target { vpn.example {helper}; default unix:{dir}/decrypt; }
  server { listen 127.0.0.1:{h2}; ssl_preread on; proxy_pass $target; }
  server { listen unix:{dir}/decrypt ssl; ssl_certificate {files}/mail.pem; ssl_certificate_key {files}/mail.key; proxy_pass {origin}; }`,
	},
	run: runStreams,
}

func runStreams(t *trial) ([]result, error) {
	const listener = `, protocol: tls, pool: app, passthrough: { vpn.example: helper }, tls: { certificates: [{ cert: "{files}/mail.pem", key: "{files}/mail.key" }] }`
	ca, names, mail := certtest.New("features"), []string{"mail.example", "vpn.example"}, t.backend("")
	vpn := httptest.NewUnstartedServer(mail.Config.Handler)
	vpn.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue(time.Hour, names[1], names[1]).TLS()}}
	vpn.StartTLS()
	defer vpn.Close()
	if err := errors.Join(ca.Issue(time.Hour, names[0], names[0]).Write(t.dir, "mail"), t.start(1, addressOf(mail), addressOf(vpn), "{listener}", listener)); err != nil {
		return nil, err
	}
	var connections [users]net.Conn
	for user := range connections {
		c, err := net.Dial("tcp", t.nodes[0].H2)
		if err != nil {
			return nil, err
		}
		defer c.Close()
		connections[user] = tls.Client(segmented{c}, &tls.Config{RootCAs: ca.Pool(), ServerName: names[user%2]})
	}
	return sessionsDuring(func() error { return errors.Join(t.fiveReloads(), t.replaceProcesses()) }, func(user int) error {
		return requestOn(connections[user])
	})
}

// requestOn returns nil if a request on the connection gets a 200.
func requestOn(c net.Conn) error {
	c.SetDeadline(time.Now().Add(patience))
	if _, err := io.WriteString(c, "GET / HTTP/1.1\r\nHost: shop.example\r\n\r\n"); err != nil {
		return err
	}
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err == nil && r.StatusCode != 200 {
		err = fmt.Errorf("status %d", r.StatusCode)
	}
	return err
}

// segmented sends a ClientHello with ML-KEM in two segments, as a real network does.
type segmented struct{ net.Conn }

func (s segmented) Write(b []byte) (int, error) {
	n, err := s.Conn.Write(b[:min(len(b), 1220)])
	if err != nil || n == len(b) {
		return n, err
	}
	time.Sleep(20 * time.Millisecond)
	rest, err := s.Conn.Write(b[n:])
	return n + rest, err
}
