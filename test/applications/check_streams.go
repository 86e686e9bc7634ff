package main

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// sessionsDuring is like during, but counts the users that had any error.
func sessionsDuring(events func() error, act func(user int) error) ([]result, error) {
	var failed [visitors]error
	_, err := during(events, func(user int) error {
		failed[user] = cmp.Or(failed[user], act(user))
		return failed[user]
	})
	return []result{round(visitors, func(user int) error { return failed[user] })}, err
}

var streams = check{
	name:   "TCP by server name",
	rows:   []string{"connections, half of them decrypted: 5 reloads, an upgrade"},
	config: twoPools,
	run:    runStreams,
}

func runStreams(t *setup) ([]result, error) {
	const listener = `, protocol: tls, pool: app, passthrough: { vpn.example: helper }, tls: { certificates: [{ cert: "{files}/mail.pem", key: "{files}/mail.key" }] }`
	ca, names, mail := certtest.New("features"), []string{"mail.example", "vpn.example"}, t.backend("")
	vpn := httptest.NewUnstartedServer(mail.Config.Handler)
	vpn.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue(time.Hour, names[1], names[1]).TLS()}}
	vpn.StartTLS()
	defer vpn.Close()
	if err := errors.Join(ca.Issue(time.Hour, names[0], names[0]).Write(t.dir, "mail"),
		t.start(1, addressOf(mail), addressOf(vpn), "{listener}", listener)); err != nil {
		return nil, err
	}
	var connections [visitors]net.Conn
	for user := range connections {
		c, err := net.Dial("tcp", t.nodes[0].Addr)
		if err != nil {
			return nil, err
		}
		defer c.Close()
		connections[user] = tls.Client(segmented{c}, &tls.Config{RootCAs: ca.Pool(), ServerName: names[user%2]})
	}
	return sessionsDuring(func() error { return errors.Join(t.fiveReloads(), t.nodes[0].Node().Upgrade("bin/lbd", 1)) },
		func(user int) error {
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
