package config

import (
	"encoding/json"
	"errors"
	"maps"
	"regexp"
	"strings"
	"testing"
)

// TestNewcomersReadWhatToWrite has lines as users of nginx, HAProxy, Traefik and
// Caddy write them first, with the hint that the error gives.
func TestNewcomersReadWhatToWrite(t *testing.T) {
	in := map[string]string{
		"":         "%",
		"listener": "listeners: { web: { bind: \":80\", % } }",
		"route":    "routes: [{ % }]",
		"match":    "routes: [{ match: { % }, pool: app }]",
		"pool":     "pools: { app: { % } }",
		"filter":   "routes: [{ filters: [ % ], respond: {} }]",
	}
	filters := maps.Clone(testFilters)
	filters["body"] = func(n Node) error { return n.Decode(&struct{}{}) }
	for _, c := range []struct{ in, text, hint string }{
		{"route", "redirect: https", "write redirect: { scheme: https }"},
		{"route", "redirect: https://shop.example/", "write redirect: { scheme: https, host: shop.example }"},
		{"route", "redirect: https://$host$request_uri", "write redirect: { scheme: https }"},
		{"route", "redirect: /new", "write redirect: { path: /new }"},
		{"route", "redirect: { scheme: https, path: /$request_uri }",
			"write {path}, {query} or {uri}; without this setting, path and query stay as they are"},
		{"route", `redirect: { scheme: https, host: $host }`, "write {host}; without this setting, the host stays as it is"},
		{"route", `redirect: { path: "/{pth}" }`, `did you mean "path"?`},
		{"route", `redirect: { path: "/{headers.x-a}" }`, `did you mean "header.x-a"?`},
		{"route", `redirect: { path: "/{remote_addr}" }`, "write {client}"},
		{"route", "respond: 404", "write respond: { status: 404 }"},
		{"route", "respond: hello", `write respond: { body: "hello" }`},
		{"route", "return: 301 https://shop.example/", "write respond: { status: 404 }, or redirect: { scheme: https }"},
		{"route", "host: shop.example, pool: app", "write match: { host: ... }"},
		{"route", "path: /api, pool: app", "write match: { path: ... }"},
		{"route", "proxy_pass: http://127.0.0.1:9000", "write pool: NAME in a route, and the address under pools"},
		{"route", "reverse_proxy: localhost:9000", "write pool: NAME in a route, and the address under pools"},
		{"route", "service: app", "write pool: NAME"},
		{"route", "rule: Host(`a.example`)", "write match: { host: NAME, path: /PREFIX }"},
		{"route", "match: Host(`a.example`), pool: app", "write match: { host: a.example }"},
		{"route", "match: /api, pool: app", "write match: { path: /api }"},
		{"route", "middlewares: [auth], pool: app", "write filters"},
		{"route", "timeout: 30s, pool: app", "write timeout: { request: 30s }"},
		{"route", "retry: 3, pool: app", "write retry: { attempts: 3 }, which includes the first attempt"},
		{"match", "host: .shop.example", `write [shop.example, "*.shop.example"]`},
		{"match", "path: ^~ /img/", "write ~^/img/, and put this route before those with patterns"},
		{"match", "pathPrefix: /api", "write path: /PREFIX"},
		{"match", "method: GET|POST", "write [GET, POST]"},
		{"listener", "protocol: udp", "UDP needs no proxy: write services: { NAME: { bind: ADDRESS, protocol: udp, pool: NAME } }"},
		{"listener", "protocol: h2", "write http or https, which support HTTP/1.1, HTTP/2, gRPC and WebSocket"},
		{"listener", "protocol: h3", "write https, and http3: true beside it"},
		{"listener", "tls: true", "write tls: { certificates: [{ cert: FILE, key: FILE }] }"},
		{"listener", "tls: { cert: a.pem, key: a.key }", "write certificates: [{ cert: FILE, key: FILE }]"},
		{"listener", "server_name: a.example", "write match: { host: NAME } in a route"},
		{"listener", "proxy_protocol: true", "write proxy_protocol: { from: [NETWORK] }, the networks that may send it"},
		{"pool", "check: /healthz, backends: []", "write check: { http: /healthz }"},
		{"pool", "check: true, backends: []", "write check: { tcp: true }"},
		{"pool", "check: { path: /healthz }, backends: []", "write http: /PATH"},
		{"pool", "healthCheck: { path: / }, backends: []", "write check: { http: /PATH }"},
		{"pool", "backends: http://10.0.0.1:9000", `write "10.0.0.1:9000"`},
		{"pool", "backends: http://10.0.0.1", `write "10.0.0.1:80"`},
		{"pool", "backends: https://10.0.0.1:8443", `write "10.0.0.1:8443", and tls: {} in the pool`},
		{"pool", "backends: 9000", `write "127.0.0.1:9000"`},
		{"pool", "backends: web1 10.0.0.1:80 check", `write "10.0.0.1:80"`},
		{"pool", "backends: 10.0.0.1:80 weight=3", `write { address: "10.0.0.1:80", weight: 3 }`},
		{"pool", "backends: http://localhost:9000", `write "localhost:9000"`},
		{"pool", "servers: [10.0.0.1:80]", "write backends: [ADDRESS]"},
		{"pool", "balance: leastconn, backends: []", "write least_request"},
		{"pool", "balance: ip_hash, backends: []", "write maglev, which sends all requests from a client to one backend"},
		{"pool", "balance: roundrobin, backends: []", `did you mean "round_robin"?`},
		{"pool", "protocol: https, backends: []", "write tls: {}, for http1, http2 and grpc"},
		{"pool", "tls: true, backends: []", "write tls: {}"},
		{"pool", "interval: 5s, backends: []", "write check: { interval: ... }"},
		{"match", `query: { since: "*" }`, `write true for any value; the text itself is '~^\*$'`},
		{"match", `header: { a: "b*" }`, `write '~^b.*$'; the text itself is '~^b\*$'`},
		{"match", `header: { "x-b3-*": true }`, "write the whole name"},
		{"match", `cookie: { a: [] }`, "write false (in Go, config.Absent) for a name that must be absent"},
		{"match", "client: office.lst", "write { file: office.lst } for a file of networks; names are not looked up"},
		{"match", "query: a=b", `write query: { a: "b" }`},
		{"route", "pool: [app, canary]", "write split: { POOL: 90, OTHER: 10 } for several pools"},
		{"pool", "check: { interval: 5s }, backends: []",
			"write http: /PATH, tcp: true, udp: true, dns: NAME, grpc: SERVICE, mysql: USER, postgres: USER or redis: any"},
		{"pool", "check: { redis: true }, backends: []", "write any, primary or replica"},
		{"pool", "check: { mysql: true }, backends: []", "write the name of the database user"},
		{"pool", "check: { tcp: 81 }, backends: []", "write tcp: true, port: 81"},
		{"pool", "hash: { client: true }, backends: []", "write balance: maglev"},
		{"pool", "discover: consul", "write discover: { consul: SERVICE }"},
		{"pool", "discover: web", "write discover: { dns: \"NAME:PORT\" }, { srv: NAME }, { file: FILE } or { http: URL }"},
		{"", "admin: true", `write admin: { http: "127.0.0.1:9900" }`},
		{"", "fastpath: off", "write fastpath: { mode: off }"},
		{"", "proxy_headers: true", "its keys are forwarded, forwarded_by, real_ip, port, via, underscores"},
		{"filter", "gzip", "write compress"},
		{"filter", "stripPrefix: { prefixes: [/api] }", "write rewrite: { prefix: /OLD, to: /NEW }"},
		{"filter", "jwt_authn: {}", "write jwt: { issuer: URL, audience: NAME, keys: FILE }"},
		{"filter", "auth_basic: shop", "write basic_auth: { users: { NAME: HASH } }"},
		{"listener", "redirect: https", "write it in a route: - { match: { listener: NAME }, redirect: { scheme: https } }"},
		{"route", "pool: 127.0.0.1:9000", "write the address under pools, and the pool's name here"},
		{"route", "retry: { on: 5xx }, pool: app", `write status: "502-504" beside on`},
		{"match", "host: *.example.com", `write "*.example.com": text that begins with * needs quotes`},
		{"", "listeners: { web: 8080 }", `write { bind: ":8080" }`},
		{"", "listeners: [{ name: web, bind: \":80\" }]", `write each listener under its name: web: { bind: ":80" }`},
		{"", "routes: { /api: app }", "write a list: - { match: { path: /PREFIX }, pool: NAME }"},
		{"", "pools: { app: 127.0.0.1:9000 }", "write { backends: 127.0.0.1:9000 }"},
		{"", "pools:\n  app:\n    backends:\n    - 10.0.0.1:80\n      weight: 5",
			"give the value above a key, as in - address: 10.0.0.1:80"},
		{"", "limits: { head: 64k }", "write 64KiB"},
		{"", "server: { listen: 80 }", "write the addresses under listeners, and the rules for requests under routes"},
		{"", "listen: 80", `write listeners: { web: { bind: ":80" } }`},
		{"", "upstream: { app: {} }", "write pools: { NAME: { backends: [ADDRESS] } }"},
		{"", "frontend: { web: {} }", "write listeners"},
		{"", "entryPoints: { web: {} }", "write listeners"},
		{"", "vrrp_instance: web", "write announce: { l2: { interfaces: [eth0] } }, and the VIP in the bind of a listener"},
		{"", "headers: { response: { x-a: b } }", editHeaders},
		{"listener", "headers: { x-a: b }", editHeaders},
		{"", "error_pages: { 503: a.html }", "write a filter: error_page: { file: FILE }"},
		{"route", "websocket: true, pool: app", "remove it: WebSocket needs no setting"},
		{"route", "cache: true, pool: app", "write filters: [cache]"},
		{"", "limit_req_zone: 10r/m", limitRate},
		{"route", "access_log: off, pool: app", logOnlyFailures},
		{"route", "log: off, pool: app", logOnlyFailures},
		{"route", "log: false, pool: app", logOnlyFailures},
		{"", "log: { mask_clients: true }", maskClients},
		{"listener", "trusted_proxies: [10.0.0.0/8]", "write trusted: [NETWORK] at the top level of the file"},
		{"listener", "trusted: [10.0.0.0/8]", trustProxies},
		{"", "gzip: on", "write filters: [compress] in a listener or a route"},
		{"filter", "body: { buffer: 1MiB }", "write buffer: true in the pool"},
		{"filter", "buffering", "write buffer: true in the pool"},
		{"", "worker_processes: auto", "write workers: { processes: 2 }"},
		{"", "log: debug", "write log: { level: debug }"},
		{"", "services: { dns: { persistence_timeout: 10m, bind: \"192.0.2.1:53\", pool: app } }\nfastpath: { interfaces: [eth0] }",
			"write affinity: client, and affinity_timeout"},
		{"", "trusted: private_ranges", `write ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"]`},
	} {
		_, err := Parse([]byte(strings.Replace(in[c.in], "%", c.text, 1)), Options{Host: testHost, Filters: filters})
		var all Errors
		if !errors.As(err, &all) {
			t.Errorf("%s %s: got %v", c.in, c.text, err)
			continue
		}
		if all[0].Hint != c.hint {
			t.Errorf("%s %s: the hint of %q is %q, want %q", c.in, c.text, all[0].Message, all[0].Hint, c.hint)
		}
	}
}

func TestEverySuggestionHasItsPlace(t *testing.T) {
	schema := object{}
	if err := json.Unmarshal(Schema(nil), &schema); err != nil {
		t.Fatal(err)
	}
	check := checker{root: schema}
	for _, s := range valueHints {
		if _, err := regexp.Compile(s.Text); err != nil {
			t.Errorf("%s: %v", s.At, err)
		}
		if !strings.HasPrefix(s.At, "filter") && s.At != "variable" && !check.hasPath(schema, strings.Split(s.At, ".")) {
			t.Errorf("there is no place %s", s.At)
		}
	}
	for key := range keyHints {
		place, last := "", key
		if at := strings.LastIndexByte(key, '.'); at >= 0 {
			place, last = key[:at], key[at+1:]
		}
		isOfFilter := strings.HasPrefix(place, "filters.") // this schema has no filters
		if place != "" && !isOfFilter && !check.hasPath(schema, strings.Split(place, ".")) {
			t.Errorf("%s: there is no place %s", key, place)
		}
		if place != "" && check.hasPath(schema, append(strings.Split(place, "."), last)) {
			t.Errorf("%s is a key of the configuration", key)
		}
	}
}
