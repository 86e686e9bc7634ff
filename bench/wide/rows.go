package main

import (
	"slices"
	"time"
)

// A row is a feature in the syntax of each program, and the load that uses it.
type row struct {
	name    string
	target  float64 // the highest ratio to the better peer; 0: none
	lbd     lbdGaps
	nginx   nginxGaps
	haproxy haproxyGaps
	load

	before     []load        // run once, to prove that the feature is in force or to fill its memory
	settle     time.Duration // between those and the first round
	sticky     bool          // clients return the cookie that the proxy sets
	scrape     bool          // the load goes to {admin}
	compressed bool          // the size of the bodies matters

	backends     int // 0: one
	backendTLS   bool
	refusing     bool // the backend refuses connections
	sideRequests bool // {other} must receive requests
}

func rows() []row {
	return slices.Concat(protocolRows(), streamRows(), compressionRows(), guardRows(), variantRows(), listRows(), tokenRows(),
		expressionRows(), changeRows(), errorRows(), poolRows(), cacheRows(), observingRows())
}

// The gaps of a peer that does not have a row's feature.
var (
	notInNginx   = nginxGaps{lacks: true}
	notInHAProxy = haproxyGaps{lacks: true}
)

// overTLS gives the listeners of a row a certificate.
func overTLS(r row) row {
	r.tls = true
	r.lbd.listener += `protocol: https, tls: { certificates: [{ cert: "{site}/cert.both" }] }`
	r.nginx.listen = "ssl"
	r.nginx.server += "http2 on; ssl_certificate {site}/cert.pem; ssl_certificate_key {site}/cert.key;"
	r.haproxy.bind = "ssl crt {site}/cert.both"
	return r
}
