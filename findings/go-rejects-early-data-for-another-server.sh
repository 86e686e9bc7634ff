#!/bin/bash
# A server that does not accept early data (0-RTT) skips it, and makes a full handshake (RFC 8446, section 4.2.10).
# crypto/tls sends the alert unsupported_extension instead. So when a Go server replaces an nginx with ssl_early_data,
# returning clients fail for as long as they use their tickets.
# Versions: Go 1.26.8, nginx 1.22.1, OpenSSL 3.0. Output:
#   nginx without early data: HTTP/1.1 404
#   Go: alert number 110
set -euo pipefail
dir=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0 GOTOOLCHAIN=go1.26.8
[ -x /usr/sbin/nginx ] || apt-get install -y -qq nginx >/dev/null

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem 2>/dev/null
cat >main.go <<'GO'
package main

import (
	"log"
	"net/http"
)

func main() { log.Fatal(http.ListenAndServeTLS("127.0.0.1:18471", "cert.pem", "key.pem", nil)) }
GO
go build -o server main.go
timeout 100 ./server 2>/dev/null &
pids+=($!)
cat >nginx.conf <<CONF
daemon off; master_process off; pid $dir/pid; error_log stderr; events {}
http {
  access_log off; ssl_certificate $dir/cert.pem; ssl_certificate_key $dir/key.pem;
  ssl_protocols TLSv1.3;
  server { listen 127.0.0.1:18472 ssl; ssl_early_data on; return 404; }
  server { listen 127.0.0.1:18473 ssl; return 404; }
}
CONF
timeout 100 /usr/sbin/nginx -c "$dir/nginx.conf" &
pids+=($!)
for port in 18471 18473; do
  for _ in $(seq 100); do (: >/dev/tcp/127.0.0.1/$port) 2>/dev/null && break; sleep 0.1; done
done

printf 'GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >get
visit() { timeout 20 openssl s_client -quiet -connect "127.0.0.1:$1" "${@:2}" <get 2>&1 | grep -oE 'HTTP/1.1 [0-9]+|alert number [0-9]+' || true; }
visit 18472 -sess_out ticket >/dev/null
seen="nginx without early data: $(visit 18473 -sess_in ticket -early_data get)
Go: $(visit 18471 -sess_in ticket -early_data get)"
echo "$seen"
[ "$seen" = "nginx without early data: HTTP/1.1 404
Go: alert number 110" ]
