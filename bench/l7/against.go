package main

import "context"

// against returns the rows that load lbd and an older binary at the same time, or none. They resolve smaller differences than
// the rows beside the peers, which also have that binary. Unused features must cost nothing.
func against(binary string) []row {
	if binary == "" {
		return nil
	}
	const name, now = "lbd, older", "lbd, no filter"
	return []row{{name: "against an older build, without features", load: wrk, on: onPlain, path: "/", together: true,
		start: func(b *bench, _ context.Context, p plan) error {
			if err := b.add(b.startPlainLBD(name, binary, toOrigin("", ""))); err != nil {
				return err
			}
			return b.add(b.startPlainLBD(now, p.lbd, toOrigin("", "")))
		},
		who: []string{name, now}, subject: now, targets: []target{{total, name, 1.01, 0}}},
		againstWithCache(binary), againstOverTLS(binary, "a request of 1 KiB", h1OverTLS(64), "/", 1.0),
		againstOverTLS(binary, "a handshake", handshakes(classic), "", 1.05)}
}

func againstWithCache(binary string) row {
	const before, now = "lbd, older, hits", "lbd, hits"
	return row{name: "against an older build, cache hits", load: wrk, on: onPlain, path: "/cacheable/1KiB", together: true,
		start: func(b *bench, _ context.Context, p plan) error {
			config := toOrigin("filters: [ cache: {} ], ", "")
			if err := b.add(b.startPlainLBD(before, binary, config)); err != nil {
				return err
			}
			return b.add(b.startPlainLBD(now, p.lbd, config))
		},
		who: []string{before, now}, subject: now, targets: []target{{total, before, 1.02, 0}}}
}

func againstOverTLS(binary, name string, l load, path string, most float64) row {
	const before, now = "lbd, older, TLS", "lbd, TLS"
	return row{name: "against an older build, TLS: " + name, load: l, on: onTLS, path: path, together: true,
		start: func(b *bench, _ context.Context, p plan) error {
			const config = `
workers: { processes: 1, threads: 1 }
log: { access: off }
listeners: { tls: { bind: "127.0.0.1:{https}", protocol: https, tls: { certificates: [{ cert: ecdsa.pem, key: ecdsa.key }] } } }
routes: [ { pool: app } ]
pools: { app: { backends: ["127.0.0.1:{origin}"] } }
`
			if err := b.add(b.startOneLBD(served(before, onTLS), binary, config)); err != nil {
				return err
			}
			return b.add(b.startOneLBD(served(now, onTLS), p.lbd, config))
		},
		who: []string{before, now}, subject: now, targets: []target{{total, before, most, 0}}}
}
