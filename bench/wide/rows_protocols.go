package main

import "strings"

func protocolRows() []row {
	longQuery := strings.Join(generate(25, func() string { return "&utm_" + word(4, 9) + "=" + word(30, 30) }), "")
	toTLS := func(name, body string) row {
		return row{name: name, backendTLS: true, load: load{body: body},
			lbd: lbdGaps{pool: `tls: { ca: "{site}/cert.pem", server_name: shop.example }`},
			nginx: nginxGaps{action: "proxy_pass https://app; proxy_ssl_verify on; proxy_ssl_name shop.example; " +
				"proxy_ssl_trusted_certificate {site}/cert.pem;"},
			haproxy: haproxyGaps{server: "ssl ca-file {site}/cert.pem sni str(shop.example)"}}
	}
	all := []row{
		{name: "HTTP/1, 1 KiB"},
		{name: "HTTP/1, 60 kB", load: load{body: "page"}},
		{name: "HTTP/1, a long query", load: load{query: longQuery}},
		{name: "HTTP/1, a new connection", load: load{fresh: true}},
		overTLS(row{name: "HTTP/1 over TLS, 1 KiB"}),
		overTLS(row{name: "HTTP/2, 1 KiB", load: load{client: http2}}),
		overTLS(row{name: "HTTP/3, 1 KiB", load: load{client: http3}, lbd: lbdGaps{listener: "http3: true, "},
			nginx:   nginxGaps{server: "listen 127.0.0.1:{port} quic;"},
			haproxy: haproxyGaps{frontend: "bind quic4@127.0.0.1:{port} ssl crt {site}/cert.both alpn h3"}}),
		toTLS("TLS to the backend, 1 KiB", "small"), toTLS("TLS to the backend, 60 kB", "page"),
	}
	for _, size := range []string{"100", "1000"} {
		all = append(all, row{name: "HTTP/1, 60 kB in chunks of " + size, load: load{body: "page", query: "&chunks=" + size}},
			overTLS(row{name: "HTTP/2, 60 kB in chunks of " + size, load: load{client: http2, body: "page", query: "&chunks=" + size}}))
	}
	return all
}

func streamRows() (all []row) {
	for _, message := range []struct {
		name string
		size int
	}{{"128 bytes", 128}, {"60 kB", 60_000}} {
		socket := row{name: "WebSocket, " + message.name,
			nginx: nginxGaps{location: "proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;"},
			load: load{client: webSocket, size: message.size,
				fields: "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"}}
		secure := overTLS(socket)
		secure.name = "WebSocket over TLS, " + message.name
		all = append(all, socket, secure, row{name: "gRPC stream, " + message.name, load: load{client: grpc, size: message.size},
			lbd:     lbdGaps{pool: "protocol: grpc"},
			nginx:   nginxGaps{server: "http2 on; client_max_body_size 0;", action: "grpc_pass grpc://app;"},
			haproxy: haproxyGaps{bind: "proto h2", server: "proto h2"}})
	}
	all = append(all, row{name: "a server-sent event", nginx: nginxGaps{location: "proxy_buffering off;"},
		load: load{client: events, target: "/events", connections: 200}})
	for _, fresh := range []bool{false, true} {
		name := map[bool]string{false: "128 bytes", true: "a new connection"}[fresh]
		all = append(all, row{name: "TCP, " + name, load: load{client: echoes, size: 128, fresh: fresh},
			lbd: lbdGaps{listener: "protocol: tcp, pool: app"}, nginx: nginxGaps{streamServer: "proxy_pass app;"},
		}, row{name: "SNI passthrough, " + name, load: load{client: echoes, size: 128, fresh: fresh, tls: true}, backendTLS: true,
			lbd:   lbdGaps{listener: "protocol: tls, passthrough: { shop.example: app }"},
			nginx: nginxGaps{streamDirective: "map $ssl_preread_server_name $to { shop.example app; }", streamServer: "ssl_preread on; proxy_pass $to;"},
			haproxy: haproxyGaps{frontend: `tcp-request inspect-delay 5s
  tcp-request content accept if { req.ssl_hello_type 1 }
  use_backend app if { req.ssl_sni shop.example }`}})
	}
	return all
}

func compressionRows() []row {
	compress := func(coding, name, body, chunks string, target float64) row {
		r := row{name: coding + ", " + name, target: target, compressed: true, lbd: lbdGaps{filters: "compress"},
			load:    load{body: body, query: "&chunks=" + chunks, has: "Content-Encoding", connections: 8},
			haproxy: haproxyGaps{backend: "compression algo gzip"},
			// No peer has zstd, so each uses its best coding for the same browser.
			nginx: nginxGaps{module: "http_brotli_filter", location: "brotli on; brotli_comp_level 3; brotli_window 256k; brotli_types application/json;"}}
		switch coding {
		case "gzip":
			r.encodings, r.nginx = "gzip", nginxGaps{location: "gzip on; gzip_comp_level 4; gzip_types application/json; gzip_vary on;"}
		case "brotli":
			r.encodings, r.haproxy = "gzip, deflate, br", notInHAProxy
		}
		return r
	}
	var all []row
	for _, coding := range []string{"gzip", "brotli"} {
		all = append(all, compress(coding, "2 kB", "json", "0", 0), compress(coding, "60 kB", "page", "0", 0),
			compress(coding, "60 kB in chunks of 1000", "page", "1000", 0), compress(coding, "1 MB", "large", "0", 0))
	}
	return append(all, compress("zstd", "2 kB", "json", "0", 0), compress("zstd", "60 kB", "page", "0", 0.55),
		compress("zstd", "60 kB in chunks of 100", "page", "100", 1), compress("zstd", "60 kB in chunks of 1000", "page", "1000", 1),
		compress("zstd", "60 kB in chunks of 4096", "page", "4096", 1), compress("zstd", "1 MB", "large", "0", 0))
}
