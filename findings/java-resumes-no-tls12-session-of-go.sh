#!/bin/bash
# Java and crypto/tls both support the session tickets of TLS 1.2, so a Java client should resume its session. It does
# with nginx, but never with a Go server, whose tickets have the lifetime hint 0 ("unspecified", RFC 5077, section 3.3)
# and which has no session IDs. Each connection costs a full handshake.
# Versions: Go 1.26.8, OpenJDK 17, nginx 1.22.1. Output:
#   nginx: 1 of 4 handshakes are full
#   Go: 4 of 4 handshakes are full
set -euo pipefail
dir=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0 GOTOOLCHAIN=go1.26.8
command -v javac >/dev/null && [ -x /usr/sbin/nginx ] || apt-get install -y -qq default-jdk-headless nginx >/dev/null

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key.pem -out cert.pem 2>/dev/null
cat >main.go <<'GO'
package main

import (
	"log"
	"net/http"
)

func main() { log.Fatal(http.ListenAndServeTLS("127.0.0.1:18474", "cert.pem", "key.pem", nil)) }
GO
go build -o server main.go
timeout 100 ./server 2>/dev/null &
pids+=($!)
cat >nginx.conf <<CONF
daemon off; master_process off; pid $dir/pid; error_log stderr; events {}
http {
  access_log off; ssl_certificate $dir/cert.pem; ssl_certificate_key $dir/key.pem;
  server { listen 127.0.0.1:18475 ssl; return 404; }
}
CONF
timeout 100 /usr/sbin/nginx -c "$dir/nginx.conf" &
pids+=($!)
for port in 18474 18475; do
  for _ in $(seq 100); do (: >/dev/tcp/127.0.0.1/$port) 2>/dev/null && break; sleep 0.1; done
done

cat >Client.java <<'JAVA'
import javax.net.ssl.*;

public class Client {
  public static void main(String[] args) throws Exception {
    var cas = java.security.KeyStore.getInstance("JKS");
    cas.load(null);
    cas.setCertificateEntry("a", java.security.cert.CertificateFactory.getInstance("X.509").generateCertificate(new java.io.FileInputStream("cert.pem")));
    var trust = TrustManagerFactory.getInstance("PKIX");
    trust.init(cas);
    var tls = SSLContext.getInstance("TLSv1.2");
    tls.init(null, trust.getTrustManagers(), null);
    for (int at = 0; at < args.length; at += 2) {
      var sessions = new java.util.HashSet<Long>();
      for (int i = 0; i < 4; i++) {
        try (var s = (SSLSocket) tls.getSocketFactory().createSocket("127.0.0.1", Integer.parseInt(args[at + 1]))) {
          s.getOutputStream().write("GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n".getBytes());
          s.getInputStream().readAllBytes();
          sessions.add(s.getSession().getCreationTime());
          Thread.sleep(20);
        }
      }
      System.out.println(args[at] + ": " + sessions.size() + " of 4 handshakes are full");
    }
  }
}
JAVA
seen=$(timeout 90 java Client.java nginx 18475 Go 18474)
echo "$seen"
[ "$seen" = "nginx: 1 of 4 handshakes are full
Go: 4 of 4 handshakes are full" ]
