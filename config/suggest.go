package config

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// keySuggestions maps keys of other proxies' files, and former keys, to hints. "place.key"
// takes precedence over "key", which applies everywhere.
var keySuggestions = map[string]string{
	"server":                           "write the addresses under listeners, and the rules for requests under routes",
	"servers":                          "write the addresses under listeners, the rules under routes, and the backends under pools",
	"pools.*.server":                   "write backends: [ADDRESS]",
	"pools.*.servers":                  "write backends: [ADDRESS]",
	"pools.*.endpoints":                "write backends: [ADDRESS]",
	"pools.*.hosts":                    "write backends: [ADDRESS]",
	"pools.*.targets":                  "write backends: [ADDRESS]",
	"listen":                           "write listeners: { web: { bind: \":80\" } }",
	"listeners.*.listen":               "write bind",
	"listeners.*.port":                 "write bind: \":PORT\"",
	"listeners.*.address":              "write bind",
	"listeners.*.ssl":                  "write protocol: https, and tls: { certificates: [{ cert: FILE, key: FILE }] }",
	"listeners.*.mode":                 "write protocol: http, https, tcp or tls",
	"pools.*.mode":                     "write protocol: http1, http2 or grpc",
	"forward":                          "write proxy_headers",
	"protect.misses_per_second":        "write unknown_flows_per_second",
	"pools.*.connections.warm":         "write min_idle",
	"services.*.hold":                  "write flow_timeout",
	"server_name":                      "write match: { host: NAME } in a route",
	"server_names":                     "write match: { host: NAME } in a route",
	"hostname":                         "write match: { host: NAME } in a route",
	"hostnames":                        "write match: { host: NAME } in a route",
	"domains":                          "write match: { host: NAME } in a route",
	"location":                         "write match: { path: /PREFIX } in a route",
	"locations":                        "write match: { path: /PREFIX } in a route",
	"proxy_pass":                       "write pool: NAME in a route, and the address under pools",
	"reverse_proxy":                    "write pool: NAME in a route, and the address under pools",
	"upstream":                         "write pools: { NAME: { backends: [ADDRESS] } }",
	"upstreams":                        "write pools: { NAME: { backends: [ADDRESS] } }",
	"clusters":                         "write pools: { NAME: { backends: [ADDRESS] } }",
	"backend":                          "write pools: { NAME: { backends: [ADDRESS] } }",
	"backends":                         "write pools: { NAME: { backends: [ADDRESS] } }",
	"pools.*.upstream":                 "write backends: [ADDRESS]",
	"pools.*.upstreams":                "write backends: [ADDRESS]",
	"pools.*.loadBalancer":             "write backends: [ADDRESS]",
	"pools.*.load_balancer":            "write balance: round_robin, and backends",
	"routes.*.upstream":                "write pool: NAME",
	"routes.*.backend":                 "write pool: NAME",
	"routes.*.forward":                 "write pool: NAME",
	"routes.*.backends":                "write pool: NAME, and the backends under pools",
	"routes.*.service":                 "write pool: NAME",
	"routes.*.cluster":                 "write pool: NAME",
	"routes.*.to":                      "write pool: NAME",
	"use_backend":                      "write pool: NAME in a route",
	"default_backend":                  "end routes with one that has no match: - pool: NAME",
	"frontend":                         "write listeners",
	"frontends":                        "write listeners",
	"entryPoints":                      "write listeners",
	"entrypoints":                      "write listeners",
	"routes.*.entryPoints":             "write match: { listener: NAME }",
	"routes.*.listener":                "write match: { listener: NAME }",
	"routes.*.listeners":               "write match: { listener: NAME }",
	"routers":                          "write routes: a list, in which the first match wins",
	"http":                             "listeners, routes and pools stand at the top of the file",
	"routes.*.rule":                    "write match: { host: NAME, path: /PREFIX }",
	"errors":                           "write a filter: error_page: { file: FILE }",
	"error_page":                       "write a filter: error_page: { file: FILE }",
	"errorfile":                        "write a filter: error_page: { file: FILE }",
	"routes.*.errors":                  "write filters: [error_page: { file: FILE }]",
	"routes.*.error_page":              "write filters: [error_page: { file: FILE }]",
	"routes.*.maintenance":             "write respond: { status: 503 }, and filters: [error_page: { file: FILE }]",
	"routes.*.when":                    "write match",
	"routes.*.middlewares":             "write filters",
	"routes.*.plugins":                 "write filters",
	"middlewares":                      "write filters in the route that needs them",
	"routes.*.priority":                "the order of routes counts: the first match wins",
	"routes.*.name":                    "routes have no name; logs show their line",
	"routes.*.return":                  "write respond: { status: 404 }, or redirect: { scheme: https }",
	"routes.*.redir":                   "write redirect: { host: NAME }, or { scheme: https }",
	"routes.*.root":                    "no files are served: pass requests to a backend that does",
	"routes.*.file_server":             "no files are served: pass requests to a backend that does",
	"routes.*.try_files":               "no files are served: pass requests to a backend that does",
	"root":                             "no files are served: pass requests to a backend that does",
	"return":                           "write respond: { status: 404 } in a route",
	"acl":                              "write match in a route",
	"ssl_certificate":                  "write tls: { certificates: [{ cert: FILE, key: FILE }] } at a listener",
	"ssl_certificate_key":              "write tls: { certificates: [{ cert: FILE, key: FILE }] } at a listener",
	"listeners.*.tls.cert":             "write certificates: [{ cert: FILE, key: FILE }]",
	"listeners.*.tls.key":              "write certificates: [{ cert: FILE, key: FILE }]",
	"certificatesResolvers":            "write acme: { email: ADDRESS }, and certificates: [{ acme: [DOMAIN] }] at a listener",
	"email":                            "write acme: { email: ADDRESS }",
	"listeners.*.tls.acme":             "write certificates: [{ acme: [DOMAIN] }]",
	"listeners.*.redirect":             "write it in a route: - { match: { listener: NAME }, redirect: { scheme: https } }",
	"listeners.*.routes":               "write match: { listener: NAME } in the routes",
	"listeners.*.host":                 "write match: { host: NAME } in a route",
	"proxy_set_header":                 "write filters: [headers: { request: { set: { NAME: VALUE } } }] in a route",
	"add_header":                       "write filters: [headers: { response: { set: { NAME: VALUE } } }] in a route",
	"routes.*.headers":                 "write filters: [headers: { request: { set: { NAME: VALUE } } }]",
	"routes.*.header":                  "write match: { header: { NAME: VALUE } }, or filters: [headers: { request: { set: { NAME: VALUE } } }]",
	"routes.*.rewrite":                 "write filters: [rewrite: { prefix: /OLD, to: /NEW }]",
	"routes.*.strip_prefix":            "write filters: [rewrite: { prefix: /OLD, to: / }]",
	"routes.*.uri":                     "write match: { path: /PREFIX }",
	"routes.*.basic_auth":              "write filters: [basic_auth: { users: { NAME: HASH } }]",
	"routes.*.basicauth":               "write filters: [basic_auth: { users: { NAME: HASH } }]",
	"routes.*.auth_basic":              "write filters: [basic_auth: { users: { NAME: HASH } }]",
	"routes.*.rate_limit":              "write filters: [rate_limit: { per_second: 50 }]",
	"routes.*.limit_req":               "write filters: [rate_limit: { per_second: 50 }]",
	"routes.*.allow":                   "write filters: [access: { allow: [NETWORK] }]",
	"routes.*.deny":                    "write filters: [access: { deny: [NETWORK] }]",
	"routes.*.access":                  "write filters: [access: { allow: [NETWORK] }]",
	"routes.*.cors":                    "write filters: [cors: { origins: [ORIGIN] }]",
	"routes.*.gzip":                    "write filters: [compress]",
	"routes.*.encode":                  "write filters: [compress]",
	"routes.*.compress":                "write filters: [compress]",
	"gzip":                             "write filters: [compress] in a route",
	"global":                           "its settings stand at the top of the file: node, workers, log, limits",
	"defaults":                         "each pool and route has its own settings, with defaults",
	"events":                           "write workers and limits",
	"worker_processes":                 "write workers: { processes: 2 }",
	"worker_connections":               "write limits: { connections: 100000 }",
	"maxconn":                          "write limits: { connections: 100000 }",
	"pools.*.maxconn":                  "write connections: { per_backend: 1024 }",
	"pools.*.keepalive":                "write connections: { idle: 1024 }",
	"access_log":                       "write log: { access: FILE }",
	"error_log":                        "log: { level } is for the journal, log: { access } for requests",
	"stats":                            "write admin: { http: \"127.0.0.1:9900\" }",
	"api":                              "write admin: { http: \"127.0.0.1:9900\" }",
	"dashboard":                        "write admin: { http: \"127.0.0.1:9900\" }",
	"metrics":                          "write admin: { http: \"127.0.0.1:9900\" }, which serves /metrics",
	"real_ip":                          "write trusted: [NETWORK]",
	"set_real_ip_from":                 "write trusted: [NETWORK]",
	"trusted_proxies":                  "write trusted: [NETWORK]",
	"pools.*.health_check":             "write check: { http: /PATH }",
	"pools.*.healthCheck":              "write check: { http: /PATH }",
	"pools.*.health":                   "write check: { http: /PATH }",
	"pools.*.httpchk":                  "write check: { http: /PATH }",
	"pools.*.option":                   "write check: { http: /PATH }",
	"pools.*.stickiness":               "write sticky: COOKIE",
	"pools.*.persistence":              "write sticky: COOKIE",
	"pools.*.connections.max":          "write per_backend",
	"pools.*.tls.verify":               "write insecure: true for no verification",
	"pools.*.tls.skip_verify":          "write insecure: true",
	"pools.*.tls.insecure_skip_verify": "write insecure: true",
	"pools.*.tls.sni":                  "write server_name",
	"limits.body":                      "bodies are passed on piece by piece and have no limit",
	"limits.max_body":                  "bodies are passed on piece by piece and have no limit",
	"client_max_body_size":             "bodies are passed on piece by piece and have no limit",
	"bind":                             "write listeners: { web: { bind: \":80\" } }",
	"timeout":                          "write timeout: { request: 30s } in a route",
	"tls":                              "write it at a listener for clients, at a pool for backends",
	"pools.*.cookie":                   "write balance: maglev, and hash: { cookie: NAME }",
	"pools.*.algorithm":                "write balance",
	"pools.*.method":                   "write balance",
	"pools.*.policy":                   "write balance",
	"pools.*.lb_policy":                "write balance",
	"pools.*.check.path":               "write http: /PATH",
	"pools.*.check.uri":                "write http: /PATH",
	"pools.*.check.url":                "write http: /PATH",
	"pools.*.check.status":             "write expect",
	"pools.*.backends.*.url":           "write address: HOST:PORT",
	"pools.*.backends.*.server":        "write address: HOST:PORT",
	"pools.*.backends.*.host":          "write address: HOST:PORT",
	"pools.*.backends.*.port":          "write address: HOST:PORT",
	"pools.*.backends.*.check":         "write check at the pool",
	"pools.*.backends.*.max_fails":     "write outlier: { consecutive_5xx: 5 } at the pool",
	"routes.*.match.prefix":            "write path: /PREFIX",
	"routes.*.match.path_prefix":       "write path: /PREFIX",
	"routes.*.match.pathPrefix":        "write path: /PREFIX",
	"routes.*.match.uri":               "write path: /PREFIX",
	"routes.*.match.remote_ip":         "write client: [NETWORK]",
	"routes.*.match.src":               "write client: [NETWORK]",
	"routes.*.match.scheme":            "write listener: NAME, a listener with that protocol",
	"routes.*.match.protocol":          "write listener: NAME, a listener with that protocol",
	"routes.*.match.cookie":            "cookies can't be matched; a header can",
	"routes.*.timeout.connect":         "write connections: { connect_timeout: 2s } at the pool",
	"routes.*.timeout.read":            "write request or idle",
	"routes.*.timeout.server":          "write request or idle",
	"routes.*.timeout.response":        "write request",
	"routes.*.redirect.to":             "write scheme, host or path",
	"routes.*.redirect.url":            "write scheme, host and path",
	"routes.*.redirect.code":           "write status",
	"routes.*.respond.code":            "write status",
}

// valueSuggestions has what to write instead of values that don't read, by their
// place and text. $1 is what the first parentheses hold.
var valueSuggestions = []struct{ at, text, write string }{
	{"listeners.*.protocol", `udp`, "UDP needs no proxy: write services: { NAME: { bind: ADDRESS, protocol: udp, pool: NAME } }"},
	{"listeners.*.protocol", `(?i)(ssl|tls.+)`, "write https or tls to end TLS here, tcp to pass it on"},
	{"listeners.*.protocol", `(?i)(http/?[12](\.[01])?|h2c?|grpc|wss?|websocket)`, "write http or https, which support HTTP/1.1, HTTP/2, gRPC and WebSocket"},
	{"listeners.*.protocol", `(?i)(http/?3|h3|quic)`, "write https, and http3: true beside it"},
	{"listeners.*.bind.*", `localhost:(\d+)`, `write "127.0.0.1:$1"`},
	{"listeners.*.bind.*", `\*?:(\d+)(?: .*)?`, `write ":$1"`},
	{"listeners.*.bind.*", `(\d+) .+`, `write ":$1"`},
	{"listeners.*.bind.*", `(?:https?|tcp)://([^/]*:\d+)/?`, `write "$1" and protocol`},
	{"listeners.*.tls.certificates.*", `.*`, "write certificates: [{ cert: FILE, key: FILE }]"},
	{"listeners.*.tls", `.*`, "write tls: { certificates: [{ cert: FILE, key: FILE }] }"},
	{"listeners.*.proxy_protocol", `.*`, "write proxy_protocol: { from: [NETWORK] }, the networks that may send it"},

	{"listeners", "", "write each with its name before it: web: { bind: \":80\" }"},
	{"listeners.*", `(\d+)`, `write { bind: ":$1" }`},
	{"listeners.*", `(\S*:\d+)`, `write { bind: "$1" }`},
	{"routes", "", "write a list: - { match: { path: /PREFIX }, pool: NAME }"},
	{"routes.*", `.*`, "write - pool: NAME"},
	{"routes.*.pool", "", "write split: { POOL: 90, OTHER: 10 } for several pools"},
	{"routes.*.pool", `\S*[:.]\d+\S*`, "write the address under pools, and the pool's name here"},
	{"routes.*.retry.on.*", `5xx|50\d|http_50\d|gateway-error|retriable.*`, "responses of backends are never repeated: have connect, reset, refused, timeout"},
	{"routes.*.retry.on.*", `error|conn(?:ect)?-failure`, "write connect"},
	{"routes.*.match", `(/.*)`, "write match: { path: $1 }"},
	{"routes.*.match", "(?i)host\\(`([^`]+)`\\)", "write match: { host: $1 }"},
	{"routes.*.match", "(?i)path(?:prefix)?\\(`([^`]+)`\\)", "write match: { path: $1 }"},
	{"routes.*.match", `([\w-]+(?:\.[\w-]+)+)`, "write match: { host: $1 }"},
	{"routes.*.match.path", `= +(/.*)`, "write =$1"},
	{"routes.*.match.path", `\^~ *(/.*)`, "write $1"},
	{"routes.*.match.path", `~\* *(.*)`, "write ~(?i)$1"},
	{"routes.*.match.path", `~ +(.*)`, "write ~$1"},
	{"routes.*.match.path", `(\^/.*)`, "write ~$1"},
	{"routes.*.match.path", `\*(\.\w+)`, `write ~\$1$`},
	{"routes.*.match.path", `https?://([^/]+)(/.*)?`, "write host: $1 and path: $2"},
	{"routes.*.match.path", "", "write one route for each, or ~^/(a|b)(/|$)"},
	{"routes.*.match.host.*", `\*|_|`, "leave host out to match all"},
	{"routes.*.match.host.*", `\w+://([^/:]+).*`, "write $1"},
	{"routes.*.match.host.*", `([^/ ]+)(/.+)`, "write host: $1 and path: $2"},
	{"routes.*.match.host.*", `([^/ ]+)/`, "write $1"},
	{"routes.*.match.host.*", `\.([\w.-]+)`, `write [$1, "*.$1"]`},
	{"routes.*.match.host.*", `\*([\w-][\w.-]*)`, `write "*.$1"`},
	{"routes.*.match.host.*", `[~^].*`, "hosts are names, or *. and a name; only paths have regular expressions"},
	{"routes.*.match.host.*", `([^ ,]+)(?: *,| ) *([^ ,]+)`, "write [$1, $2]"},
	{"routes.*.match.host.*", `.*[ ,].*`, "write a list: [a.example, b.example]"},
	{"routes.*.match.method.*", `(?i)\*|any|all`, "leave method out to match all"},
	{"routes.*.match.method.*", `(\w+)(?: *[,|] *| +)(\w+)`, "write [$1, $2]"},
	{"routes.*.match.method.*", `.*[ ,|].*`, "write a list: [GET, POST]"},
	{"routes.*.match.query", `\??([^=&]+)=([^&]*)`, `write query: { $1: "$2" }`},
	{"routes.*.match.header", `([^: ]+): *(.*)`, `write header: { $1: "$2" }`},
	{"routes.*.redirect", `(https?)`, "write redirect: { scheme: $1 }"},
	{"routes.*.redirect", `(?:30\d +)?(https?)://\$(?:host|http_host|server_name)(?:\$request_uri)?`, "write redirect: { scheme: $1 }"},
	{"routes.*.redirect", `(?:30\d +)?(https?)://([^/$]+)/?(?:\$request_uri|\{uri\})?`, "write redirect: { scheme: $1, host: $2 }"},
	{"routes.*.redirect", `(?:30\d +)?(https?)://([^/$]+)(/.*)`, "write redirect: { scheme: $1, host: $2, path: $3 }"},
	{"routes.*.redirect", `(/.*)`, "write redirect: { path: $1 }"},
	{"routes.*.redirect", `([\w-]+(?:\.[\w-]+)+)`, "write redirect: { host: $1 }"},
	{"routes.*.redirect", `(30\d)`, "write redirect: { status: $1 }, with scheme, host or path"},
	{"routes.*.redirect", `true`, "write redirect: { scheme: https }"},
	{"routes.*.redirect.host", `(https?)://([^/]+)/?`, "write scheme: $1, host: $2"},
	{"routes.*.redirect.path", `(https?)://([^/]+)(/.*)?`, "write scheme: $1, host: $2, path: $3"},
	{"routes.*.respond", `(\d\d\d)`, "write respond: { status: $1 }"},
	{"routes.*.respond", `(\d\d\d) +(.+)`, `write respond: { status: $1, body: "$2" }`},
	{"routes.*.respond", `(.*)`, `write respond: { body: "$1" }`},
	{"routes.*.timeout", `(\d+m?s|\d+m)`, "write timeout: { request: $1 }"},
	{"routes.*.retry", `(\d+)`, "write retry: { attempts: $1 }, which counts the first"},
	{"routes.*.retry", `off|false|no`, "write retry: { attempts: 1 }"},
	{"routes.*.split", `.*`, "write split: { POOL: 90, OTHER: 10 }"},
	{"routes.*.split.*", `(\d+)%`, "write $1"},

	{"pools", "", "write each with its name before it: app: { backends: [ADDRESS] }"},
	{"pools.*", "", "write { backends: [ADDRESS] }"},
	{"pools.*", `(.+)`, "write { backends: $1 }"},
	{"pools.*.protocol", `(?i)https|tls|ssl`, "write tls: {}, for http1, http2 and grpc"},
	{"pools.*.protocol", `(?i)http(/?1(\.[01])?)?|h1|wss?|websocket`, "write http1"},
	{"pools.*.protocol", `(?i)http/2(\.0)?|h2c?`, "write http2"},
	{"pools.*.protocol", `(?i)tcp|udp`, "leave it out: a tcp listener or a service names the pool"},
	{"pools.*.tls", `true|on|yes`, "write tls: {}"},
	{"pools.*.tls", `false|off|no`, "leave tls out"},
	{"pools.*.balance", `(?i)least_?conn(ections?)?|least_?time|wlc`, "write least_request"},
	{"pools.*.balance", `(?i)static-rr|rr|wrr|weighted_round_robin|weighted`, "write round_robin: weights count"},
	{"pools.*.balance", `(?i)ip_hash|source|source_?ip|sticky|client_ip_hash|hash`, "write maglev: requests of a client go to one backend"},
	{"pools.*.balance", `(?i)(uri|url|cookie|header|hdr).*`, "write maglev, and hash: { header: NAME } or { cookie: NAME }"},
	{"pools.*.balance", `(?i)first|p2c|power_of_two`, "write least_request"},
	{"pools.*.hash", `(?i)client|ip|source|\$remote_addr|\$binary_remote_addr`, "write hash: { client: true }"},
	{"pools.*.hash", `(?:\$http_)?([\w-]+)`, "write hash: { header: $1 }"},
	{"pools.*.check", `(/.*)`, "write check: { http: $1 }"},
	{"pools.*.check", `(?i)(?:GET|HEAD|OPTIONS) (/\S*).*`, "write check: { http: $1 }"},
	{"pools.*.check", `https?://[^/]+(/.*)`, "write check: { http: $1 }"},
	{"pools.*.check", `(?i)tcp|true|yes|on`, "write check: { tcp: true }"},
	{"pools.*.check", `(?i)http|https`, "write check: { http: / }"},
	{"pools.*.check", `(?i)grpc`, `write check: { grpc: "" }`},
	{"pools.*.check", `(?i)false|off|no|none`, "leave check out"},
	{"pools.*.check.http", `https?://[^/]+(/.*)`, "write $1"},
	{"pools.*.check.http", `true|yes|on`, "write the path to request: /"},
	{"pools.*.check.tcp", `\d+`, "write tcp: true; checks go to the port of the backend"},
	{"pools.*.check.expect", "", `write "200,204"`},
	{"pools.*.check.expect", `([1-5])xx`, "write ${1}00-${1}99"},
	{"pools.*.connections", `(\d+)`, "write connections: { per_backend: $1 }"},
	{"pools.*.outlier", `true|yes|on`, "write outlier: {}"},
	{"pools.*.discover", `([^ /]+:\d+)`, `write discover: { dns: "$1" }`},
	{"pools.*.discover", `(consul|kubernetes)`, "write discover: { $1: SERVICE }"},
	{"pools.*.discover", `(docker)`, "write discover: { $1: LABEL }"},
	{"pools.*.discover", `(etcd)`, "write discover: { $1: PREFIX }"},
	{"pools.*.discover", `([\w-]+(?:\.[\w-]+)*)`, `write discover: { dns: "NAME:PORT" }, { srv: NAME }, { file: FILE } or { http: URL }`},
	{"pools.*.discover", `(https?://.*)`, `write discover: { http: "$1" }`},
	{"pools.*.discover", `(/.*)`, "write discover: { file: $1 }"},
	{"pools.*.backends.*.weight", `(\d+)%`, "write $1"},
	{"pools.*.backends.*.backup", `1`, "write true"},
	{"pools.*.backends.*", `http://([^/:]+:\d+)/?`, `write "$1"`},
	{"pools.*.backends.*", `http://([^/:]+)/?`, `write "$1:80"`},
	{"pools.*.backends.*", `http://([^/]+)(/.+)`, `write "$1"; filters: [rewrite: { prefix: /, to: $2 }] in the route adds the path`},
	{"pools.*.backends.*", `https://([^/:]+:\d+)/?.*`, `write "$1", and tls: {} at the pool`},
	{"pools.*.backends.*", `https://([^/:]+)/?.*`, `write "$1:443", and tls: {} at the pool`},
	{"pools.*.backends.*", `(?:h2c|grpc)://([^/]+)/?`, `write "$1", and protocol: http2 or grpc at the pool`},
	{"pools.*.backends.*", `(?:tcp|fastcgi|uwsgi)://([^/]+)/?`, `write "$1"`},
	{"pools.*.backends.*", `unix:/?/(/.*)`, `write "unix:$1"`},
	{"pools.*.backends.*", `(/.*)`, `write "unix:$1"`},
	{"pools.*.backends.*", `(\S+:\d+) +weight[= ](\d+).*`, `write { address: "$1", weight: $2 }`},
	{"pools.*.backends.*", `(\S+:\d+) +(?:backup|down|check|max_fails|inter).*`, `write { address: "$1" }; backup and weight stand beside it, check at the pool`},
	{"pools.*.backends.*", `\S+ +(\S+:\d+)(?: +.*)?`, `write "$1"`},
	{"pools.*.backends.*", `(\d+)`, `write "127.0.0.1:$1"`},
	{"pools.*.backends.*", `:(\d+)`, `write "127.0.0.1:$1"`},

	{"log", `(debug|info|warn|error)`, "write log: { level: $1 }"},
	{"log", `(/.*|stdout|off)`, "write log: { access: $1 }"},
	{"log.level", `(?i)warning|notice`, "write warn"},
	{"log.level", `(?i)err|crit|critical|fatal|alert|emerg`, "write error"},
	{"log.format", `(?i)common|clf|apache|nginx|httplog|text`, "write combined"},
	{"admin", `(.*:\d+)`, `write admin: { http: "$1" }`},
	{"admin", `true|yes|on`, `write admin: { http: "127.0.0.1:9900" }`},
	{"workers", `auto`, "write workers: { threads: auto }"},
	{"fastpath", `(auto|native|generic|off)`, "write fastpath: { mode: $1 }"},
	{"node", `(.+)`, "write node: { name: $1 }"},
	{"workers", `(\d+)`, "write workers: { processes: $1 }"},
	{"workers.processes", `auto`, "write a number; threads: auto uses all CPUs"},
	{"drain", `(\d+m?s|\d+m)`, "write drain: { timeout: $1 }"},
	{"limits.memory", `(\d+)%`, "write a size such as 2GiB, or auto"},

	{"trusted.*", `(?i)all|any|\*`, `write the networks of your proxies; "0.0.0.0/0" and "::/0" would let every client forge its address`},
	{"trusted.*", `private_ranges`, `write ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"]`},
	{"filters.access", `(\S+)`, "write access: { allow: [$1] }"},
	{"filters.access.allow.*", `\S+-\S+`, "write networks such as 10.0.0.0/28"},
	{"filters.access.deny.*", `\S+-\S+`, "write networks such as 10.0.0.0/28"},
	{"filters.basic_auth", `(/.*)`, "write basic_auth: { file: $1 }"},
	{"filters.basic_auth", `.*`, "write basic_auth: { users: { NAME: HASH } }; lbctl password makes the hash"},
	{"filters.compress", `true|yes|on`, "write compress alone: filters: [compress]"},
	{"filters.compress", `(zstd|br|gzip)`, "write compress: { encodings: [$1] }"},
	{"filters.cors", `(.+)`, `write cors: { origins: ["$1"] }`},
	{"filters.headers.request.set", `([^: ]+): *(.*)`, `write set: { $1: "$2" }`},
	{"filters.headers.request.set", "", "write set: { NAME: VALUE }"},
	{"filters.headers.response.set", `([^: ]+): *(.*)`, `write set: { $1: "$2" }`},
	{"filters.headers.response.set", "", "write set: { NAME: VALUE }"},
	{"filters.mirror", `(.+)`, "write mirror: { pool: $1 }"},
	{"filters.rate_limit", `(\d+)(?:/s|r/s)?`, "write rate_limit: { per_second: $1 }"},
	{"filters.request_id", `([\w-]+)`, "write request_id: { header: $1 }"},
	{"filters.rewrite", `(/.*)`, "write rewrite: { prefix: $1, to: / }"},
	{"filters.access.allow.*", `(?i)all|any|\*`, "leave allow out: deny lists the others"},
	{"filters.access.deny.*", `(?i)all|any|\*`, "leave deny out: with allow, all others are denied"},

	{"variable", `.*(?i:proxy_add_x_forwarded_for|remote_?(?:addr|host|ip)?|\bsrc).*`, "leave it out: backends get the client's address in X-Forwarded-For"},
	{"variable", `.*(?i:scheme|https|ssl_fc).*`, "leave it out: backends get the scheme in X-Forwarded-Proto"},
	{"variable", `.*(?i:host|server_name).*`, "leave it out: the host stays as it is, and backends get it in X-Forwarded-Host"},
	{"variable", `.*(?i:uri|path|args|query).*`, "leave it out: path and query stay as they are"},
	{"variable", `.*(?i:request_id|uuid|unique).*`, "write filters: [request_id]"},

	{"filter", `(?i)gzip|encode|brotli|compression`, "write compress"},
	{"filter", `(?i)strip_?prefix|replace_?path|add_?prefix|url_?rewrite`, "write rewrite: { prefix: /OLD, to: /NEW }"},
	{"filter", `(?i)(ip_?)?(allow_?list|white_?list|deny_?list|black_?list)|allow|deny|ip_?filter`, "write access: { allow: [NETWORK] }"},
	{"filter", `(?i)limit_req|throttle|rate`, "write rate_limit: { per_second: 50 }"},
	{"filter", `(?i)limit_conn|in_?flight_?req|concurrency`, "write rate_limit: { in_flight: 10 }"},
	{"filter", `(?i)jwt_?authn?|auth_jwt|bearer|oauth2?|oidc`, "write jwt: { issuer: URL, audience: NAME, keys: FILE }"},
	{"filter", `(?i)auth|auth_basic|password`, "write basic_auth: { users: { NAME: HASH } }"},
	{"filter", `(?i)redirect(_?scheme|_?regex)?|redir`, "write redirect in place of the route's pool"},
	{"filter", `(?i)retry|circuit_?breaker|buffering`, "retry stands in the route, outlier and connections in the pool"},
	{"filter", `(?i)add_header|set_header|proxy_set_header|custom_?headers|response_?headers|request_?headers`, "write headers: { request: { set: { NAME: VALUE } } }"},
}

// verbatim are the places whose text goes into messages as it stands.
var verbatim = []string{"routes.*.redirect.host", "routes.*.redirect.path", "filters.headers.request.set.*", "filters.headers.request.add.*",
	"filters.headers.response.set.*", "filters.headers.response.add.*", "filters.rewrite.host"}

// variables are those of nginx, Caddy and HAProxy, in this order.
var variables = regexp.MustCompile(`\$\{?(?:arg_\w+|args|client_\w+|cookie_\w+|host|http_\w+|is_args|proxy_\w+|query_string|remote_\w+|request\w*|scheme|server_\w+|ssl_\w+|upstream_\w+|uri)\b\}?` +
	`|\{(?:host|hostport|http\.[\w.-]+|method|path|query|remote\w*|scheme|uri|header\.[\w-]+|client_ip)\}` +
	`|%\[[^\]]+\]`)

// variable returns the first variable of another proxy in a text that goes out as it
// stands, or "".
func variable(place, text string) string {
	if !strings.ContainsAny(text, "${%") || !slices.Contains(verbatim, place) {
		return ""
	}
	return variables.FindString(text)
}

// keysHint lists the keys of a section whose value has none of them.
func (f field) keysHint() string {
	if f.inner == nil || f.inner.Kind() != reflect.Struct || scalarReader(f.inner) != nil {
		return ""
	}
	return "its keys are " + strings.Join(shapeOf(f.inner).keys, ", ")
}

// suggest returns the table's hint for an invalid value, or otherwise if there is none.
func suggest(place, text, otherwise string) string {
	for _, s := range valueSuggestions {
		if s.at != place {
			continue
		}
		re := wholeText(s.text)
		if m := re.FindStringSubmatchIndex(text); m != nil {
			return strings.TrimRight(string(re.ExpandString(nil, s.write, text, m)), " ")
		}
	}
	return otherwise
}

var compiled sync.Map // text of a suggestion -> *regexp.Regexp

// wholeText compiles the expression of a suggestion when it is first used.
func wholeText(expression string) *regexp.Regexp {
	re, ok := compiled.Load(expression)
	if !ok {
		re, _ = compiled.LoadOrStore(expression, regexp.MustCompile(`^(?:`+expression+`)$`))
	}
	return re.(*regexp.Regexp)
}

// keyHint returns a hint for an unknown key: the table's entry, the section that has such a
// key, or the most similar key.
func (s *shape) keyHint(path, key string) string {
	for _, place := range []string{strings.TrimPrefix(path+"."+key, "."), key} {
		if hint, ok := keySuggestions[place]; ok {
			return hint
		}
	}
	for _, outer := range s.keys {
		if inner := s.fields[outer].inner; inner.Kind() == reflect.Struct && scalarReader(inner) == nil {
			if _, ok := shapeOf(inner).fields[key]; ok {
				return fmt.Sprintf("write %s: { %s: ... }", outer, key)
			}
		}
	}
	return nearest(key, s.keys)
}
