#!/bin/bash
# A keep-alive connection that has carried a whole request and a whole response should be reused. Go's http.Transport
# closes it if its own Write of the request returns over 50 ms after the response has ended, although the server has
# long had every byte. That happens on a busy host, when the kernel runs other threads before it lets the writing
# thread return. Neither side reports an error, so a test that counts reconnects blames the server or the proxy.
# Version: Go 1.26.8. Output:
#   Write returns 0s late: 5 requests used 1 connections
#   Write returns 300ms late: 5 requests used 5 connections
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0 GOTOOLCHAIN=go1.26.8

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"time"
)

// lateConn sends at once, and then pauses like a thread that has lost its CPU.
type lateConn struct {
	net.Conn
	pause time.Duration
}

func (c lateConn) Write(b []byte) (int, error) {
	defer time.Sleep(c.pause)
	return c.Conn.Write(b)
}

func main() {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RemoteAddr) }))
	defer server.Close()
	for _, pause := range []time.Duration{0, 300 * time.Millisecond} {
		client := http.Client{Transport: &http.Transport{DialContext: func(_ context.Context, network, addr string) (net.Conn, error) {
			c, err := net.Dial(network, addr)
			return lateConn{c, pause}, err
		}}}
		ports := map[string]bool{}
		for range 5 {
			res, err := client.Get(server.URL)
			if err != nil {
				panic(err)
			}
			from, _ := io.ReadAll(res.Body)
			res.Body.Close()
			ports[string(from)] = true
		}
		fmt.Printf("Write returns %v late: 5 requests used %d connections\n", pause, len(ports))
	}
}
GO
seen=$(go run main.go)
echo "$seen"
[ "$seen" = "Write returns 0s late: 5 requests used 1 connections
Write returns 300ms late: 5 requests used 5 connections" ]
