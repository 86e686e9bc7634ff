#!/bin/bash
# A client that does not trust the CA of a server sends the alert unknown_ca, and crypto/tls reports that. In TLS 1.3,
# OpenSSL sends the alert before it encrypts its own records. crypto/tls decrypts it nevertheless, and reports
# a corrupt record. So the log of a Go server blames the network for the most common fault of curl.
# Versions: Go 1.26.8, curl 7.88.1 with OpenSSL 3.0. Output:
#   TLS 1.2: remote error: tls: unknown certificate authority
#   TLS 1.3: local error: tls: bad record MAC
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0 GOTOOLCHAIN=go1.26.8

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem 2>/dev/null
cat >main.go <<'GO'
package main

import (
	"crypto/tls"
	"fmt"
	"log"
	"os/exec"
)

func main() {
	certificate, err := tls.LoadX509KeyPair("cert.pem", "key.pem")
	if err != nil {
		log.Fatal(err)
	}
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{certificate}})
	if err != nil {
		log.Fatal(err)
	}
	for _, version := range []string{"1.2", "1.3"} {
		curl := exec.Command("curl", "--noproxy", "*", "--max-time", "10", "--tls-max", version, "https://"+l.Addr().String())
		if err := curl.Start(); err != nil {
			log.Fatal(err)
		}
		c, err := l.Accept()
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("TLS %s: %v\n", version, c.(*tls.Conn).Handshake())
		curl.Wait()
	}
}
GO
go build -o server main.go

seen=$(timeout 30 ./server)
echo "$seen"
[ "$seen" = "TLS 1.2: remote error: tls: unknown certificate authority
TLS 1.3: local error: tls: bad record MAC" ]
