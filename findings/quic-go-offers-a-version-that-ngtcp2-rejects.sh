#!/bin/bash
# A server of quic-go lists QUIC versions 1 and 2 in its Version Negotiation packets, and serves both to the client
# of ngtcp2. An expert expects that a client may select either one from that list. With version 2 the handshake
# fails with ERR_VERSION_NEGOTIATION_FAILURE: the server sends no transport parameter version_information, which
# RFC 9369, section 4, requires, and the client needs it only after a negotiation.
# Versions: quic-go 0.66.0; the ngtcp2-client package of Debian 13 (1.11.0), in a temporary folder.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0

mkdir -p lists/partial cache/archives/partial root
touch status
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
trixie() {
    apt-get -qq -o APT::Sandbox::User=root -o Dir::Etc::sourcelist="$dir/sources.list" -o Dir::Etc::sourceparts=- \
        -o Dir::State::lists="$dir/lists" -o Dir::State::status="$dir/status" -o Dir::Cache="$dir/cache" "$@" >apt.log
}
trixie update
trixie install -y --download-only --no-install-recommends "ngtcp2-client=1.11.0-*"
for package in cache/archives/*.deb; do dpkg -x "$package" root; done

cat >main.go <<'GO'
package main

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http"

	"github.com/quic-go/quic-go/http3"
)

func main() {
	pair, _ := tls.LoadX509KeyPair("cert.pem", "key.pem")
	socket, _ := net.ListenPacket("udp", "127.0.0.1:0")
	fmt.Println(socket.LocalAddr().(*net.UDPAddr).Port)
	http.HandleFunc("/", func(http.ResponseWriter, *http.Request) {})
	panic((&http3.Server{TLSConfig: &tls.Config{Certificates: []tls.Certificate{pair}}}).Serve(socket))
}
GO
go mod init example.org/finding 2>go.log
go get github.com/quic-go/quic-go/http3@v0.66.0 2>>go.log
go build -o server . 2>>go.log
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem -out cert.pem -subj /CN=localhost 2>/dev/null
mkfifo port
./server >port &
read -r port <port

# expect FIRST PREFERRED TEXT
expect() {
    timeout 60 root/usr/lib64/ld-linux-x86-64.so.2 --library-path root/usr/lib/x86_64-linux-gnu root/usr/bin/gtlsclient \
        --exit-on-all-streams-close --version="$1" --preferred-versions="$2" 127.0.0.1 "$port" https://localhost/ >client.log 2>&1 || true
    printf 'begins with %s, prefers %s: ' "$1" "$2"
    grep -o -m 1 "$3" client.log
}
expect v2 v2,v1 ":status: 200"
expect 0x1a2a3a4a v1,v2 ":status: 200"
expect 0x1a2a3a4a v2,v1 ERR_VERSION_NEGOTIATION_FAILURE
