package proxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// sites is a backend whose responses have the server name of their connection.
type sites struct {
	addr                   string
	opened, open, requests atomic.Int64
}

func startSites(t *testing.T, a authority) *sites {
	o := new(sites)
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		o.requests.Add(1)
		io.WriteString(w, r.TLS.ServerName)
	}))
	s.TLS = &tls.Config{Certificates: []tls.Certificate{a.pair("o", "*.sites.example")}, NextProtos: []string{"h2", "http/1.1"}}
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		switch state {
		case http.StateNew:
			o.opened.Add(1)
			o.open.Add(1)
		case http.StateClosed:
			o.open.Add(-1)
		}
	}
	s.StartTLS()
	t.Cleanup(s.Close)
	o.addr = s.Listener.Addr().String()
	return o
}

func poolByHost(protocol, keys string, backends ...string) string {
	return strings.Replace(poolTLS(`ca: ca.pem, server_name: "{host}"`, protocol, backends...), "app: {", "app: { "+keys, 1)
}

func (p *peer) getSite(host, fields string) response {
	return p.send("GET / HTTP/1.1\r\nHost: " + host + "\r\n" + fields + "\r\n").response()
}

func TestABackendConnectionServesOnlyTheHostOfItsServerName(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	for _, protocol := range []string{"http1", "http2"} {
		t.Run(protocol, func(t *testing.T) {
			o := startSites(t, a)
			p := startLab(t, a.trusted(), poolByHost(protocol, "", o.addr)).dial()
			for range 3 {
				p.getSite("shop.sites.example", "").want(t, "200", "shop.sites.example")
				p.getSite("Blog.sites.example.:8080", "").want(t, "200", "blog.sites.example")
			}
			if got := o.opened.Load(); got != 2 {
				t.Errorf("2 hosts have opened %d connections", got)
			}
			// binds the connection
			p.getSite("shop.sites.example", "Authorization: NTLM TlRMTVNTUAAB\r\n").want(t, "200", "shop.sites.example")
			p.getSite("blog.sites.example", "").want(t, "200", "blog.sites.example")
			before := o.requests.Load()
			if got := p.getSite("other.example", ""); !strings.Contains(got.status, "502") || o.requests.Load() != before {
				t.Errorf("a host that the certificate lacks gets %q", got.status)
			}
		})
	}
}

func TestUnknownHostsDoNotMakeABackendUnreachable(t *testing.T) {
	t.Parallel()
	a := newAuthority("ca")
	l := startLab(t, a.trusted(), poolByHost("http1", "", startSites(t, a).addr, startSites(t, a).addr))
	for range 10 {
		l.dial().getSite("other.example", "")
	}
	for _, b := range l.proxy.server.View.Load().Pools[0].Members {
		if b.Endpoint.Reachability.IsAvoided() || b.Load.Stats.IsSuspended() {
			t.Errorf("requests avoid %s", b.Address)
		}
	}
}

func TestManyHostsShareTheLimitsOfABackend(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a := newAuthority("ca")
	for _, protocol := range []string{"http1", "http2"} {
		for _, limit := range []string{"idle", "per_backend"} {
			t.Run(protocol+" "+limit, func(t *testing.T) {
				o := startSites(t, a)
				l := startLab(t, a.trusted(), poolByHost(protocol, "connections: { "+limit+": 3 },", o.addr))
				p := l.dial()
				for i := range 20 {
					host := fmt.Sprintf("n%d.sites.example", i/2)
					p.getSite(host, "").want(t, "200", host)
				}
				if got := o.opened.Load(); got != 10 {
					t.Errorf("10 hosts have opened %d connections", got)
				}
				l.await(func() bool { return o.open.Load() <= 3 })
			})
		}
	}
}
