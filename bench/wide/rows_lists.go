package main

import "fmt"

// listRows have lists in files that lbd follows.
func listRows() []row {
	networks := func(name string, n int) row {
		i := 0
		list := generate(n-1, func() string { i++; return fmt.Sprintf("%d.%d.%d.0/24", 11+i>>16, i>>8&255, i&255) })
		list = append(list, "192.0.2.0/24")
		return row{name: "a file with " + name + " networks", load: load{fields: "X-Forwarded-For: {ip}\r\n"},
			before: []load{{fields: "X-Forwarded-For: 192.0.2.1\r\n", status: forbidden, connections: 1}},
			lbd:    lbdGaps{top: "trusted: [127.0.0.0/8]", filters: `access: { deny: [{ file: "{site}/list" }] }`},
			nginx: nginxGaps{http: "geo $http_x_forwarded_for $denied {" + each("%s 1;\n", list) + "}",
				location: "if ($denied) { return 403; }"},
			haproxy: haproxyGaps{list: list, frontend: "http-request deny if { hdr_ip(x-forwarded-for) -f {site}/list }"}}
	}
	crawlers := func(name string, n int) row {
		r := blocking("a file with "+name+" crawlers", "user-agent", generate(n, func() string { return word(5, 10) + "Bot" }), false)
		r.lbd.routes = `  - { match: { header: { user-agent: { contains: { file: "{site}/list" } } } }, respond: { status: 403 } }` + "\n"
		return r
	}
	return []row{networks("30", 30), networks("100 000", 100_000), crawlers("30", 30), crawlers("5 000", 5000)}
}
