package main

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

var forbidden = []int{http.StatusForbidden}

func guardRows() []row {
	login := func(hash string, h haproxyGaps) row {
		return row{name: "basic_auth, " + hash, load: load{fields: "Authorization: Basic YWxpY2U6c2VjcmV0\r\n", connections: 4}, haproxy: h,
			before: []load{{status: []int{http.StatusUnauthorized}, connections: 1}},
			lbd:    lbdGaps{filters: `basic_auth: { file: "{site}/` + hash + `" }`},
			nginx:  nginxGaps{location: "auth_basic shop; auth_basic_user_file {site}/" + hash + ";"}}
	}
	manyClients := load{fields: "X-Forwarded-For: {ip}\r\n"}
	allClients := manyClients
	allClients.count = 100_000
	i := 0
	networks := generate(10_000, func() string { i++; return fmt.Sprintf("%d.%d.%d.0/24", 11+random.IntN(116), i/250, i%250) })
	return []row{
		login("bcrypt", haproxyGaps{top: "userlist users\n  user alice password {bcrypt}", frontend: "http-request auth unless { http_auth(users) }"}),
		login("apr1", notInHAProxy),
		{name: "forward_auth", load: load{query: "&need=x-user"}, haproxy: notInHAProxy, sideRequests: true,
			lbd: lbdGaps{filters: "forward_auth: { pool: other, path: /auth, copy: [x-user] }"},
			nginx: nginxGaps{server: "location = /auth { proxy_pass http://other; proxy_pass_request_body off; }",
				location: "auth_request /auth; auth_request_set $user $upstream_http_x_user; proxy_set_header x-user $user;"}},
		limited(row{name: "rate_limit, 100 000 clients", load: manyClients, before: []load{allClients}}, 10, 100),
		denying(row{name: "access, 4 networks"}, networks[:4]),
		denying(row{name: "access, 10 000 networks"}, networks),
	}
}

// limited allows each client a number of requests in a minute, and a burst.
func limited(r row, rate, burst int) row {
	r.lbd = lbdGaps{top: "trusted: [127.0.0.0/8]", filters: fmt.Sprintf("rate_limit: { rate: %d/m, burst: %d }", rate, burst)}
	r.nginx = nginxGaps{
		http:     fmt.Sprintf("set_real_ip_from 127.0.0.0/8; real_ip_header x-forwarded-for; limit_req_zone $binary_remote_addr zone=z:32m rate=%dr/m;", rate),
		location: fmt.Sprintf("limit_req zone=z burst=%d nodelay; limit_req_status 429;", burst)}
	r.haproxy = haproxyGaps{frontend: fmt.Sprintf(`stick-table type ip size 200k expire 1m store http_req_rate(1m)
  http-request track-sc0 hdr_ip(x-forwarded-for)
  http-request deny deny_status 429 if { sc_http_req_rate(0) gt %d }`, burst)}
	return r
}

func denying(r row, networks []string) row {
	r.lbd = lbdGaps{filters: "access: { deny: [" + strings.Join(networks, ", ") + "] }"}
	r.nginx = nginxGaps{http: "geo $denied {" + each("%s 1;\n", networks) + "}", location: "if ($denied) { return 403; }"}
	r.haproxy = haproxyGaps{list: networks, frontend: "http-request deny if { src -f {site}/list }"}
	return r
}

func tokenRows() (all []row) {
	for _, i := range []*issuer{rs256, es256} {
		alg := i.method.Alg()
		users := func(name string, n int, target float64) row {
			l := load{tokens: &tokens{i, n}, query: "&need=x-user", connections: 8}
			everyone := l
			if everyone.count = n; n == 0 {
				l.count = 1000
			}
			return row{name: "jwt, " + alg + ", " + name, target: target, load: l, before: []load{everyone}, nginx: notInNginx,
				lbd: lbdGaps{filters: `jwt: { issuer: "https://id.example", audience: api, keys: "{site}/jwks.json", claims: { x-user: sub } }`},
				haproxy: haproxyGaps{frontend: `http-request deny unless { http_auth_bearer,jwt_verify(` + alg + `,"{site}/` + alg + `.pem") -m int 1 }` +
					` { http_auth_bearer,jwt_payload_query('$.iss') -m str https://id.example }
  http-request set-header x-user %[http_auth_bearer,jwt_payload_query('$.sub')]`}}
		}
		all = append(all, users("64 users", 64, 0), users("30 000 users", 30_000, 0.5), users("a new token", 0, 0))
	}
	return all
}

func expressionRows() []row {
	crawlers := generate(1000, func() string {
		name := word(4, 9)
		return strings.ToUpper(name[:1]) + name[1:] + []string{"Bot", "-User", "Spider", ""}[random.IntN(4)]
	})
	hosts := generate(300, func() string { return word(6, 14) + []string{".com", ".net", ".ru", ".xyz"}[random.IntN(4)] })
	sessions := []string{"wordpress_logged_in", "wp-postpass", "comment_author", "woocommerce_items_in_cart", "wordpress_no_cache"}
	beyondASCII := blocking("an expression on cookies with an umlaut", "cookie", sessions, false)
	beyondASCII.cookies = "city=Köln; " + browserCookies
	paths := generate(1000, func() string { return "^/" + word(4, 9) + "/[0-9]+/" + word(4, 9) + "$" })
	return []row{
		blocking("an expression with 1 crawler", "user-agent", crawlers[:1], false),
		blocking("an expression with 20 crawlers", "user-agent", crawlers[:20], false),
		blocking("an expression with 150 crawlers", "user-agent", crawlers[:150], false),
		blocking("an expression with 1 000 crawlers", "user-agent", crawlers, false),
		blocking("150 expressions with a crawler each", "user-agent", crawlers[:150], true),
		blocking("an expression with 300 hosts", "referer", hosts, false),
		blocking("an expression on cookies", "cookie", sessions, false), beyondASCII,
		{name: "1 000 routes with expressions",
			before:  []load{{target: strings.Replace(strings.Trim(paths[999], "^$"), "[0-9]+", "7", 1), status: forbidden, connections: 1}},
			lbd:     lbdGaps{routes: each("  - { match: { path: '~%s' }, respond: { status: 403 } }\n", paths)},
			nginx:   nginxGaps{server: each("location ~ %s { return 403; }\n", paths)},
			haproxy: haproxyGaps{list: paths, frontend: "http-request deny if { path -m reg -f {site}/list }"}},
	}
}

// blocking returns a row that rejects requests with one of some names in a header field. The measured requests have none of them.
func blocking(name, field string, names []string, listed bool) row {
	var quoted, forNginx []string
	for _, n := range names {
		quoted = append(quoted, regexp.QuoteMeta(n))
	}
	for some := range slices.Chunk(quoted, 150) { // nginx limits the length of a parameter
		forNginx = append(forNginx, strings.Join(some, "|"))
	}
	rule := "'~(?i)" + strings.Join(quoted, "|") + "'"
	if listed {
		rule = "[" + each("'~(?i)%s', ", quoted) + "]"
	}
	last := "x " + names[len(names)-1]
	return row{name: name, target: 1.1,
		before: []load{{userAgent: last, referer: last, cookies: last, status: forbidden, connections: 1}},
		lbd:    lbdGaps{routes: "  - { match: { header: { " + field + ": " + rule + " } }, respond: { status: 403 } }\n"},
		nginx: nginxGaps{http: "map $http_" + strings.ReplaceAll(field, "-", "_") + " $denied {" + each(`"~*%s" 1;`, forNginx) + "}",
			location: "if ($denied) { return 403; }"},
		haproxy: haproxyGaps{list: names, frontend: "http-request deny if { req.fhdr(" + field + ") -i -m sub -f {site}/list }"}}
}
