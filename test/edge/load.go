package main

import (
	"crypto/tls"
	"fmt"
	"net/netip"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
)

const (
	connections = 30
	pause       = 100 * time.Millisecond // between the requests of a connection
	patience    = 10 * time.Second       // for a response
)

// Additional connections begin all the time, so that some begin in each short state of the cluster.
const (
	arrivalEvery = 25 * time.Millisecond
	arrivalPause = 2 * time.Second
	arrivalLife  = 20 * time.Second
)

// rejected counts the connections that no node accepted.
const rejected = "rejected"

// load keeps connections to the VIP open, and sends requests on them.
type load struct {
	*flows.Group
	plain flows.Client
	log   []byte // a line for each lost connection
}

// client returns a client of port 80, or one of port 443 if it has a domain to verify.
func (s *site) client(domain string) flows.Client {
	c := flows.Client{From: s.Client, To: netip.MustParseAddrPort(s.vip + ":80"), Host: names[0], Timeout: patience, Pause: pause}
	if domain != "" {
		c.To, c.TLS = netip.AddrPortFrom(c.To.Addr(), 443), &tls.Config{RootCAs: s.ca.Roots, ServerName: domain}
	}
	return c
}

// startLoad opens the connections. With a domain, half of them use TLS.
func (s *site) startLoad(domain string) *load {
	l := &load{Group: flows.NewGroup(), plain: s.client("")}
	for range connections / 2 {
		l.Keep(l.plain)
		l.Keep(s.client(domain))
	}
	return l
}

// addArrivals opens further connections at a constant rate.
func (l *load) addArrivals() {
	c := l.plain
	c.Pause, c.Done = arrivalPause, func(f *flows.Flow) bool { return time.Since(f.Opened) >= arrivalLife }
	l.Arrive(arrivalEvery, c)
}

// end returns the connections lost so far, by node, and forgets them.
func (l *load) end() map[string]int { return l.byNode(l.Take()) }

func (l *load) byNode(r flows.Report) map[string]int {
	lost := map[string]int{}
	for _, one := range r.Lost {
		lost[nodeOf(one.Flow)]++
		l.log = fmt.Appendln(l.log, one)
	}
	return lost
}

// nodeOf returns the node that served a connection, or "" if it has had no response.
func nodeOf(f *flows.Flow) string {
	switch {
	case f.Conn == nil:
		return rejected
	case !f.Source.IsValid():
		return ""
	}
	return fmt.Sprint("edge-", f.Source.Addr().As4()[3])
}
