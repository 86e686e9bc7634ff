#!/bin/bash
# Go's client for HTTP/3, quic-go, sends the head of a GET first and then the end of its stream, so they may arrive
# in separate packets. An expert expects that HAProxy sends such a GET to the backend without a body, as it does
# for clients of HTTP/2. It adds Transfer-Encoding: chunked and an empty body. Simple backends do not read the body
# of a GET: Python's http.server takes the last chunk for another request, answers it with 400, and HAProxy has to
# close the connection. Operators see errors that no client has caused, now and then, and more on busy machines:
# here it was 1 GET in 300. This script makes it certain by a pause between the two packets.
# Versions: the haproxy package of Debian 13 (3.0.11), in a temporary folder; quic-go 0.66.0. HAProxy 3.2.26 is the same.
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
trixie install -y --download-only --no-install-recommends haproxy
for package in cache/archives/*.deb; do dpkg -x "$package" root; done
haproxy() { exec root/usr/lib64/ld-linux-x86-64.so.2 --library-path root/usr/lib/x86_64-linux-gnu root/usr/sbin/haproxy "$@"; }
haproxy -v | sed -n 1p

cat >shop.py <<'PYTHON'
import http.server, socketserver

class Shop(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        print(self.path, "Transfer-Encoding:", self.headers["Transfer-Encoding"], flush=True)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def address_string(self):
        return "haproxy"

class Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True

Server("shop.sock", Shop).serve_forever()
PYTHON
cat >main.go <<'GO'
package main

import (
	"context"
	"crypto/tls"
	"net/http"
	"os"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// get sends a GET, and ends its stream after a pause.
func get(c *http3.ClientConn, path string, pause time.Duration) {
	request, err := http.NewRequest("GET", "https://localhost"+path, nil)
	check(err)
	stream, err := c.OpenRequestStream(context.Background())
	check(err)
	check(stream.SendRequestHeader(request))
	time.Sleep(pause)
	check(stream.Close())
	response, err := stream.ReadResponse()
	check(err)
	response.Body.Close()
}

func main() {
	config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h3"}}
	conn, err := quic.DialAddr(context.Background(), os.Args[1], config, nil)
	check(err)
	c := (&http3.Transport{}).NewClientConn(conn)
	get(c, "/late", 300*time.Millisecond)
	time.Sleep(time.Second)
}
GO
go mod init example.org/finding 2>go.log
go get github.com/quic-go/quic-go/http3@v0.66.0 2>>go.log
go build -o client . 2>>go.log

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key.pem -out cert.pem -subj /CN=localhost 2>/dev/null
cat cert.pem key.pem >both.pem
port=$((20000 + RANDOM % 10000))
cat >haproxy.cfg <<HAPROXY
global
    limited-quic
defaults
    mode http
    timeout connect 10s
    timeout client 10s
    timeout server 10s
listen shop
    bind quic4@127.0.0.1:$port ssl crt $dir/both.pem alpn h3
    bind 127.0.0.1:$port ssl crt $dir/both.pem alpn h2
    server shop unix@$dir/shop.sock
HAPROXY
python3 shop.py >shop.log 2>&1 &
haproxy -db -f haproxy.cfg 2>haproxy.log &
for _ in {1..100}; do curl -skf -o /dev/null "https://127.0.0.1:$port/http2" && break; sleep 0.1; done
timeout 60 ./client "127.0.0.1:$port"
grep -v '" 200 ' shop.log
grep -q "^/http2 Transfer-Encoding: None" shop.log
grep -q "^/late Transfer-Encoding: chunked" shop.log
grep -q "Bad request syntax ('0')" shop.log
