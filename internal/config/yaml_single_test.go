package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// singles are values for the lists of a configuration, by their places.
var singles = map[string]string{
	"fastpath.interfaces":                      `{ fastpath: { interfaces: %s } } | eth0`,
	"announce.bgp.peers.*.vips":                `{ announce: { bgp: { as: 1, peers: [{ interface: eth0, as: 2, vips: %s }] } } } | 192.0.2.10`,
	"announce.l2.interfaces":                   `{ announce: { l2: { interfaces: %s } } } | eth0`,
	"announce.bgp.peers":                       `{ announce: { bgp: { as: 65011, peers: %s } } } | { address: 10.0.0.1, as: 65000 }`,
	"announce.bgp.peers.*.communities":         `{ announce: { bgp: { as: 65011, peers: { address: 10.0.0.1, as: 65000, communities: %s } } } } | "65000:100"`,
	"protect.block":                            `{ protect: { block: %s } } | 10.0.0.0/8`,
	"protect.allow":                            `{ protect: { allow: %s } } | "2001:db8::/32"`,
	"cluster.join":                             `{ cluster: { bind: "127.0.0.1:7946", join: %s } } | "10.0.0.1:7946"`,
	"cluster.store.url":                        `{ cluster: { bind: "127.0.0.1:7946", store: { url: %s } } } | "http://10.0.0.5:2379"`,
	"cache.disk":                               `{ cache: { disk: %s } } | { file: /srv/cache, size: 1GiB }`,
	"admin.names":                              `{ admin: { names: %s } } | lb.example`,
	"log.redact":                               `{ log: { redact: %s } } | pin`,
	"trusted.from":                             `{ trusted: { from: %s } } | { file: cdn.lst }`,
	"trusted":                                  `{ trusted: %s } | 10.0.0.0/8`,
	"listeners.*.filters":                      `{ listeners: { a: { bind: ":80", filters: %s } } } | headers`,
	"listeners.*.bind":                         `{ listeners: { a: { bind: %s } } } | ":80"`,
	"listeners.*.tls.certificates":             `{ listeners: { a: { bind: ":443", protocol: https, tls: { certificates: %s } } } } | { cert: a.pem, key: a.key }`,
	"acme.on_demand.domains":                   `{ acme: { on_demand: { domains: %s } } } | a.example`,
	"listeners.*.tls.certificates.*.acme":      `{ listeners: { a: { bind: ":443", protocol: https, tls: { certificates: [{ acme: %s }] } } } } | a.example`,
	"listeners.*.tls.client_usage_exempt":      `{ listeners: { a: { bind: ":443", protocol: https, tls: { certificates: [{ cert: a.pem, key: a.key }], client_ca: a.pem, client_usage_exempt: %s } } } } | a.example`,
	"listeners.*.tls.alpn":                     `{ pools: { a: { backends: [] } }, listeners: { a: { bind: ":993", protocol: tls, pool: a, tls: { certificates: [{ cert: a.pem, key: a.key }], alpn: %s } } } } | imap`,
	"listeners.*.proxy_protocol.from":          `{ listeners: { a: { bind: ":80", proxy_protocol: { from: %s } } } } | 10.0.0.0/8`,
	"routes":                                   `{ routes: %s } | { respond: { status: 204 } }`,
	"routes.*.files.try":                       `{ routes: [{ files: { folder: /srv/www, try: %s } }] } | "{path}.html"`,
	"routes.*.match.listener":                  `{ listeners: { a: { bind: ":80" } }, routes: [{ match: { listener: %s }, respond: {} }] } | a`,
	"routes.*.match.host":                      `{ routes: [{ match: { host: %s }, respond: {} }] } | a.example`,
	"routes.*.match.sni":                       `{ routes: [{ match: { sni: %s }, respond: {} }] } | a.example`,
	"routes.*.match.not.*.sni":                 `{ routes: [{ match: { not: { sni: %s } }, respond: {} }] } | a.example`,
	"routes.*.match.client":                    `{ routes: [{ match: { client: %s }, respond: {} }] } | 10.0.0.0/8`,
	"routes.*.match.country":                   `{ geoip: { country: a.mmdb }, routes: [{ match: { country: %s }, respond: {} }] } | DE`,
	"routes.*.match.not.*.country":             `{ geoip: { country: a.mmdb }, routes: [{ match: { not: { country: %s } }, respond: {} }] } | DE`,
	"routes.*.match.as":                        `{ geoip: { as: a.mmdb }, routes: [{ match: { as: %s }, respond: {} }] } | 64496`,
	"routes.*.match.not.*.as":                  `{ geoip: { as: a.mmdb }, routes: [{ match: { not: { as: %s } }, respond: {} }] } | 64496`,
	"routes.*.match.not.*.client":              `{ routes: [{ match: { not: { client: %s } }, respond: {} }] } | 10.0.0.0/8`,
	"routes.*.match.not.*.host":                `{ routes: [{ match: { not: { host: %s } }, respond: {} }] } | a.example`,
	"routes.*.match.not.*.method":              `{ routes: [{ match: { not: { method: %s } }, respond: {} }] } | GET`,
	"routes.*.match.not":                       `{ routes: [{ match: { not: %s }, respond: {} }] } | { path: /a }`,
	"routes.*.match.path":                      `{ routes: [{ match: { path: %s }, respond: {} }] } | /a`,
	"routes.*.match.not.*.path":                `{ routes: [{ match: { not: { path: %s } }, respond: {} }] } | /a`,
	"routes.*.match.header, the values of one": `{ routes: [{ match: { header: { a: %s } }, respond: {} }] } | b`,
	"routes.*.match.method":                    `{ routes: [{ match: { method: %s }, respond: {} }] } | GET`,
	"routes.*.filters":                         `{ routes: [{ filters: %s, respond: {} }] } | headers`,
	"routes.*.promote.steps":                   `{ pools: { a: { backends: [] }, b: { backends: [] } }, routes: [{ split: { a: 9, b: 1 }, promote: { steps: %s } }] } | 50%`,
	"routes.*.retry.on":                        `{ routes: [{ retry: { on: %s }, respond: {} }] } | connect`,
	"routes.*.retry.methods":                   `{ routes: [{ retry: { methods: %s }, respond: {} }] } | GET`,
	"pools.*.backends":                         `{ pools: { a: { backends: %s } } } | 127.0.0.1:9001`,
	"pools.*.register.networks":                `{ pools: { a: { register: { networks: %s, ports: 80 } } } } | 10.0.0.0/8`,
	"pools.*.register.ports":                   `{ pools: { a: { register: { networks: 10.0.0.0/8, ports: %s } } } } | 9000-9099`,
	"pools.*.check.steps":                      `{ pools: { a: { backends: [], check: { tcp: true, steps: %s } } } } | { send: a }`,
	"pools.*.discover.url":                     `{ pools: { a: { discover: { consul: web, url: %s } } } } | "http://10.0.0.1:8500"`,
	"pools.*.discover.consul.tag":              `{ pools: { a: { discover: { consul: { service: web, tag: %s } } } } } | prod`,
	"pools.*.discover.servers":                 `{ pools: { a: { discover: { dns: "a.example:80", servers: %s } } } } | "10.0.0.53:53"`,
	"routes.*.filters, a filter with settings": `{ routes: [{ filters: %s, respond: {} }] } | { rate_limit: { per_second: 5 } }`,
	"pools.*.backends, one with a weight":      `{ pools: { a: { backends: %s } } } | { address: "127.0.0.1:9001", weight: 2 }`,
}

func TestOneValueMayStandWhereverAListMay(t *testing.T) {
	for _, place := range lists("", reflect.TypeFor[Config]()) {
		if singles[place] == "" && place != "include" { // Include reads that one
			t.Errorf("there is no value for the list %s", place)
		}
	}
	for place, single := range singles {
		document, value, _ := strings.Cut(single, " | ")
		read := func(text string) (*Config, error) {
			return Parse(fmt.Appendf(nil, document, text), Options{Host: testHost, Filters: testFilters})
		}
		one, err := read(value)
		list, listErr := read("[" + value + "]")
		if err != nil || listErr != nil {
			t.Errorf("%s: %v, in a list %v", place, err, listErr)
			continue
		}
		if changes := Diff(list, one); len(changes) > 0 {
			t.Errorf("%s: %s differs from [%s]: %v", place, value, value, changes)
		}
		if none, err := read("[]"); err == nil && len(Diff(none, one)) == 0 {
			t.Errorf("%s: %s is read as nothing", place, value)
		}
	}
}

// lists are the places of all lists in a type.
func lists(at string, t reflect.Type) (all []string) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct || scalarReader(t) != nil || t == reflect.TypeFor[FilterSpec]() {
		return nil
	}
	for _, f := range shapeOf(t).fields {
		place := strings.TrimPrefix(at+"."+f.key, ".")
		of := t.FieldByIndex(f.index).Type
		if of.Kind() == reflect.Slice && scalarReader(of) == nil {
			if f.by == "" {
				all = append(all, place)
			}
			place, of = place+".*", of.Elem()
		}
		all = append(all, lists(place, of)...)
	}
	slices.Sort(all)
	return all
}
