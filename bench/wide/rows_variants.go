package main

import "fmt"

// variantRows restrict paths together with their variants, such as /ADMIN.json for /admin. nginx needs an expression for each
// path. HAProxy compares prefixes without their case, which covers fewer variants.
func variantRows() []row {
	const open, variant = "/shop/Items/{n1000}.json", "/index.php/Account/{n1000}"
	return []row{
		guarding("guards for 3 paths, and a request for another", 3, open),
		guarding("guards for 300 paths, and a request for another", 300, open),
		guarding("guards for 3 paths, and a request for a variant", 3, variant),
		guarding("guards for 300 paths, and a request for a variant", 300, variant),
		{name: "a guard that makes responses private", load: load{fields: "X-Forwarded-For: {ip}\r\n", has: "Cache-Control"},
			lbd: lbdGaps{top: "trusted: [127.0.0.0/8]", filters: "access: { allow: [10.0.0.0/8] }"},
			nginx: nginxGaps{http: "set_real_ip_from 127.0.0.0/8; real_ip_header x-forwarded-for;",
				location: "allow 10.0.0.0/8; deny all; add_header Cache-Control private;"},
			haproxy: haproxyGaps{frontend: `http-request deny unless { hdr_ip(x-forwarded-for) 10.0.0.0/8 }
  http-response set-header Cache-Control private`}},
	}
}

// guarding returns a row with n guarded paths. The last one is /account, and only that one admits the clients.
func guarding(name string, n int, target string) row {
	closed := generate(n-1, func() string { return "/" + word(6, 12) })
	const clients, office = "127.0.0.0/8", "192.0.2.0/24"
	r := row{name: name, load: load{target: target}, before: []load{{target: closed[0] + ".JSON", status: forbidden, connections: 1}}}
	guard := func(path, network string) {
		r.lbd.routes += fmt.Sprintf("  - { match: { path: %s }, filters: [access: { allow: [%s] }], pool: app }\n", path, network)
		r.nginx.server += fmt.Sprintf(`location ~* ^(/index\.php)?%s([./]|$) { allow %s; deny all; %s proxy_pass http://app; }`+"\n",
			path, network, nginxForwarding)
	}
	for _, path := range closed {
		guard(path, office)
		r.haproxy.list = append(r.haproxy.list, path, "/index.php"+path)
	}
	guard("/account", clients)
	r.haproxy.frontend = "http-request deny if { path -i -m beg -f {site}/list } !{ src " + office + " }\n" +
		"  http-request deny if { path -i -m beg /account /index.php/account } !{ src " + clients + " }"
	return r
}
