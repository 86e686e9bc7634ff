#!/bin/bash
# A quic-go server with a StatelessResetKey restarts. An expert expects that a client with KeepAlivePeriod learns this
# from its next keep-alive packet, as a TCP client does. It does not: the server ignores packets of up to 42 bytes,
# and the PINGs of quic-go's own client are shorter, however often it repeats them. A client that only waits, for a
# response or an event, gets an error at its idle time-out. A client that sends 100 bytes gets the reset at once.
# Version: quic-go 0.66.0. Output:
#   sends 100 bytes: received a stateless reset
#   only keep-alive: timeout: no recent network activity
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0

cat >main.go <<'GO'
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/quic-go/quic-go"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func serve(address string) net.PacketConn {
	socket := must(net.ListenPacket("udp", address))
	secure := &tls.Config{Certificates: []tls.Certificate{must(tls.LoadX509KeyPair("cert.pem", "key.pem"))}, NextProtos: []string{"demo"}}
	must((&quic.Transport{Conn: socket, StatelessResetKey: &quic.StatelessResetKey{1}}).Listen(secure, nil))
	return socket
}

// afterRestart returns the reason for the end of a connection that sends so many bytes after the restart.
func afterRestart(bytes int) error {
	socket := serve("127.0.0.1:0")
	address := socket.LocalAddr().String()
	config := &quic.Config{KeepAlivePeriod: 500 * time.Millisecond, MaxIdleTimeout: 6 * time.Second, DisablePathMTUDiscovery: true}
	conn := must(quic.DialAddr(context.Background(), address, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"demo"}}, config))
	time.Sleep(2 * time.Second)
	socket.Close()
	defer serve(address).Close()
	must(conn.OpenStream()).Write(make([]byte, bytes))
	<-conn.Context().Done()
	return context.Cause(conn.Context())
}

func main() {
	fmt.Println("sends 100 bytes:", afterRestart(100))
	fmt.Println("only keep-alive:", afterRestart(0))
}
GO
go mod init example.org/finding 2>go.log
go get github.com/quic-go/quic-go@v0.66.0 2>>go.log
go build -o demo .
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem -out cert.pem -subj /CN=localhost 2>/dev/null
timeout 60 ./demo | tee output
grep -q '^sends 100 bytes: .*stateless reset' output
grep -q '^only keep-alive: timeout' output
