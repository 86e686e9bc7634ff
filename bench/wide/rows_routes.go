package main

import (
	"net/http"
	"time"
)

// changeRows change requests and responses, or answer in place of a backend.
func changeRows() []row {
	var lbdSet, nginxSet, haproxySet string
	for _, field := range [][2]string{{"strict-transport-security", "max-age=63072000"}, {"x-frame-options", "DENY"},
		{"x-content-type-options", "nosniff"}, {"referrer-policy", "same-origin"}, {"content-security-policy", "default-src https:"}} {
		value := `"` + field[1] + `"`
		lbdSet += field[0] + ": " + value + ", "
		nginxSet += "add_header " + field[0] + " " + value + ";"
		haproxySet += "\n  http-response set-header " + field[0] + " " + value
	}
	return []row{
		{name: "headers, ten rules", load: load{query: "&need=x-real-ip", has: "X-Frame-Options"},
			lbd: lbdGaps{filters: `request_id, { headers: { request: { set: { x-real-ip: "{client}" }, remove: [x-debug] }, ` +
				`response: { set: { ` + lbdSet + `}, remove: [x-powered-by] } } }`},
			nginx: nginxGaps{location: `proxy_set_header x-request-id $request_id; add_header x-request-id $request_id; ` +
				`proxy_set_header x-real-ip $remote_addr; proxy_set_header x-debug ""; proxy_hide_header x-powered-by;` + nginxSet},
			haproxy: haproxyGaps{frontend: `unique-id-format %[uuid]
  unique-id-header x-request-id
  http-request set-header x-real-ip %[src]
  http-request del-header x-debug
  http-response set-header x-request-id %ID
  http-response del-header x-powered-by` + haproxySet}},
		{name: "headers, replacing in long cookies", target: 2, load: load{cookies: browserCookies + "; _ga=GA1.2.3"},
			lbd: lbdGaps{filters: `headers: { request: { replace: { cookie: { regex: "(^|; )_ga[^=]*=[^;]*", to: "" } } } }`},
			nginx: nginxGaps{http: `map $http_cookie $others { "~^(.*?)(?:^|; )_ga[^=]*=[^;]*(.*)$" $1$2; default $http_cookie; }`,
				location: "proxy_set_header cookie $others;"},
			haproxy: haproxyGaps{frontend: `http-request replace-header cookie "^(.*?)(?:^|; )_ga[^=]*=[^;]*(.*)\$" \1\2`}},
		{name: "rewrite with an expression",
			lbd:     lbdGaps{filters: `rewrite: { regex: "^/shop/items/([0-9]+)$", to: "/item/$1" }`},
			nginx:   nginxGaps{location: "rewrite ^/shop/items/([0-9]+)$ /item/$1 break;"},
			haproxy: haproxyGaps{frontend: `http-request replace-path '^/shop/items/([0-9]+)$' /item/\1`}},
		{name: "redirect", load: load{status: []int{http.StatusPermanentRedirect}, has: "Location"},
			lbd: lbdGaps{action: "redirect: { scheme: https }"}, nginx: nginxGaps{action: "return 308 https://$host$request_uri;"},
			haproxy: haproxyGaps{frontend: "http-request redirect scheme https code 308"}},
		{name: "respond", load: load{any: true}, lbd: lbdGaps{action: "respond: { body: ok }"}, nginx: nginxGaps{action: "return 200 ok;"},
			haproxy: haproxyGaps{frontend: "http-request return status 200 content-type text/plain string ok"}},
		{name: "a directory beside a pool, which responds", haproxy: notInHAProxy, load: load{target: "/shop/items/{n1000}"},
			lbd:   lbdGaps{action: `files: "{site}/www", pool: app`},
			nginx: nginxGaps{action: "root {site}/www; try_files $uri @app;", server: "location @app { " + nginxForwarding + " proxy_pass http://app; }"}},
		{name: "mirror", sideRequests: true, haproxy: notInHAProxy, lbd: lbdGaps{filters: "mirror: { pool: other }"},
			nginx: nginxGaps{location: "mirror /copy;", server: "location = /copy { proxy_pass http://other; }"}},
	}
}

func errorRows() []row {
	notFound, oneClient := []int{http.StatusNotFound}, "X-Forwarded-For: 10.0.0.1\r\n"
	return []row{
		denying(row{name: "403", load: load{status: forbidden}}, []string{"127.0.0.0/8"}),
		{name: "the page of a challenge", load: load{status: []int{http.StatusServiceUnavailable}},
			lbd: lbdGaps{filters: "{ challenge: { always: true }, unless: [] }"}, nginx: notInNginx,
			haproxy: haproxyGaps{frontend: `http-request set-var(txn.pass) src,hmac(sha256,c2VjcmV0),hex
  http-request return status 503 content-type text/html lf-string '<script>document.cookie="pass=%[var(txn.pass)]"</script>'`}},
		{name: "404 without a route", load: load{status: notFound}, lbd: lbdGaps{match: "host: other.example"},
			nginx: nginxGaps{action: "return 404;"}, haproxy: haproxyGaps{frontend: "http-request return status 404"}},
		{name: "404 from a directory", target: 1.4, load: load{target: "/wp-admin/{n}.php", status: notFound}, haproxy: notInHAProxy,
			lbd: lbdGaps{action: `files: "{site}/www"`}, nginx: nginxGaps{action: "root {site}/www; log_not_found off;"}},
		limited(row{name: "429", load: load{fields: oneClient, status: []int{http.StatusTooManyRequests}},
			before: []load{{fields: oneClient, status: []int{http.StatusOK, http.StatusTooManyRequests}}}}, 1, 1),
		{name: "500 from the backend", load: load{query: "&status=500", status: []int{http.StatusInternalServerError}}},
		{name: "502, the backend refuses connections", refusing: true, haproxy: haproxyGaps{backend: "retries 0"},
			load:   load{status: []int{http.StatusBadGateway, http.StatusServiceUnavailable}},
			settle: 11 * time.Second}, // lbd holds requests for a while, in case the backend is restarting
	}
}

func cacheRows() []row {
	cached := func(name string, l load, before ...load) row {
		return row{name: "cache, " + name, load: l, before: before, lbd: lbdGaps{top: "cache: { memory: 64MiB }", filters: "cache"},
			nginx: nginxGaps{http: "proxy_cache_path {dir}/cache keys_zone=c:64m max_size=64m;", location: "proxy_cache c; proxy_cache_revalidate on;"},
			haproxy: haproxyGaps{top: "cache c\n  total-max-size 64\n  max-object-size 1000000\n  process-vary on",
				backend: "http-request cache-use c\n  http-response cache-store c"}}
	}
	const fresh = "&max-age=600"
	fill := load{target: "/{n}", query: fresh, body: "page", count: 1500}
	return []row{
		cached("a hit", load{target: "/{n1000}", query: fresh}),
		cached("a hit with Vary", load{target: "/{n1000}", query: fresh + "&vary=1"}),
		cached("304", load{query: fresh, fields: "If-None-Match: \"e1\"\r\n", status: []int{http.StatusNotModified}}, load{query: fresh}),
		cached("a revalidation", load{target: "/{n1000}", query: "&max-age=0"}),
		cached("a miss of 1 KiB", load{target: "/{n}", query: fresh}, fill),
		cached("a miss of 60 kB", load{target: "/{n}", query: fresh, body: "page"}, fill),
		cached("an uncacheable response", load{target: "/{n1000}"}),
	}
}
