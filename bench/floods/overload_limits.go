package main

import (
	"fmt"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const plain = "GET /slow HTTP/1.1\r\nHost: overload\r\nConnection: close\r\n\r\n"

// large is a request whose head a proxy keeps in memory until the response.
var large = "GET /long HTTP/1.1\r\nHost: overload\r\nConnection: close\r\nX-Large: " + strings.Repeat("x", 60<<10) + "\r\n\r\n"

// many returns one of 200 client addresses, so that none exceeds the limit per client.
func many(i int) string { return fmt.Sprintf("127.0.2.%d", i%200+1) }

func one(int) string { return "127.0.3.1" }

var overloads = []overload{
	{name: "connections of the process", request: plain, from: many, rate: full, pairs: pick(map[string]string{
		"lbd": "{limits}=limits: { connections: LIMIT }", "nginx": "{workers}=TWICE", "haproxy": "{max}=maxconn LIMIT"})},
	{name: "connections of a listener", request: plain, from: many, rate: full, pairs: pick(map[string]string{
		"lbd": "{listener}=, connections: LIMIT", "nginx": "{server}=limit_conn all LIMIT;", "haproxy": "{front}=maxconn LIMIT"})},
	{name: "connections of a client", request: plain, from: one, rate: full, pairs: pick(map[string]string{
		"lbd": "{limits}=limits: { per_client: LIMIT }", "nginx": "{server}=limit_conn each LIMIT;",
		"haproxy": "{front}=stick-table type ip size 1m expire 10s store conn_cur\n  http-request track-sc0 src\n  http-request deny deny_status 503 if { sc0_conn_cur gt LIMIT }"})},
	{name: "memory", request: large, from: many, rate: 90, pairs: pick(map[string]string{"lbd": "{limits}=limits: { memory: 40MiB }"})},
	{name: "open files", request: plain, from: many, rate: full, files: 160, pairs: pick(map[string]string{"lbd": "", "nginx": "", "haproxy": "{max}=maxconn LIMIT"})},
}

// pick returns the setting of a limit for each proxy, as {placeholder}=text.
func pick(settings map[string]string) func(*rig.Proxy) []string {
	return func(p *rig.Proxy) []string {
		text, has := settings[p.Name]
		if !has {
			return nil
		}
		placeholder, text, _ := strings.Cut(text, "=")
		text = strings.NewReplacer("LIMIT", fmt.Sprint(limit+earlier), "TWICE", fmt.Sprint(2*(limit+earlier))).Replace(text)
		var pairs []string
		if placeholder != "" {
			pairs = append(pairs, placeholder, text)
		}
		return append(pairs, "{limits}", "", "{listener}", "", "{workers}", "18000", "{server}", "", "{max}", "maxconn 8192", "{front}", "")
	}
}

// limited are the proxies with the placeholders of pick.
var limited = []rig.Proxy{
	rig.LBD(`
{limits}
listeners: { web: { bind: "127.0.0.1:{port}"{listener} } }
routes: [ { pool: app } ]
pools: { app: { backends: ["{origin}"], connections: { per_backend: 20000 } } }
`),
	rig.Nginx("{workers}", `
  limit_conn_zone $server_port zone=all:1m;
  limit_conn_zone $binary_remote_addr zone=each:1m;
  server {
    listen 127.0.0.1:{port} backlog=4096;
    {server}
    location / { proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ""; }
  }`),
	rig.HAProxy("{max}", "", `
frontend web
  bind 127.0.0.1:{port}
  {front}
  default_backend app
`),
}
