package proxy

import (
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7"
)

func TestConnectDecidesByTheAddressOfThePROXYHeader(t *testing.T) {
	t.Parallel()
	f := l7.Filter{Connect: func(c *l7.Conn) error {
		switch {
		case c.HasRequests || c.Listener != "web" || c.Local.String() != "192.0.2.9:80":
			t.Errorf("got %+v", c)
		case c.Client.Port() == 1:
			return &l7.Error{Source: l7.FromClient, Reason: lb.AccessDenied}
		case c.Client.Port() == 2:
			return errors.New("no list")
		case c.Client.Port() == 3:
			panic("in a test")
		}
		return nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}},
		listening("filters: [f: {}], proxy_protocol: { from: [127.0.0.0/8] }", tcpTo(startNamedEcho(t, "a"))))
	log := l.startLog()
	ask := func(port string) string {
		return l.dial().send("PROXY TCP4 192.0.2.1 192.0.2.9 " + port + " 80\r\nname?\n").line()
	}
	for port, reason := range map[string]string{"1": "access_denied", "2": "filter_error", "3": "filter_panic"} {
		if got := ask(port); got != "" {
			t.Errorf("port %s reached the backend", port)
		}
		if line := <-log.lines; line["reason"] != reason || line["client"] != "192.0.2.1:"+port ||
			l.proxy.count("lbd_rejected_connections_total", "listener", "web", "reason", reason) != 1 {
			t.Errorf("port %s: logged %v, or not counted", port, line)
		}
	}
	if got := ask("4"); got != "a" {
		t.Errorf("a permitted client got %q", got)
	}
	l.await(func() bool { return l.proxy.server.Connections.Load() == 1 })
}

func TestConnectRunsOnceForHTTPSPassthroughAndQUIC(t *testing.T) {
	t.Parallel()
	var rejects atomic.Bool
	calls := make(chan bool, 100)
	f := l7.Filter{Connect: func(c *l7.Conn) error {
		calls <- c.HasRequests
		if rejects.Load() {
			return errors.New("no")
		}
		return nil
	}}
	web, vpn := startOrigin(t, respondWith(ok)), serveTLSName(t, newAuthority("other"), "vpn.example")
	plain := listening("filters: [f: {}]", listenerTLS("", web.addr))
	quic := startLabH3(t, labOptions{filters: map[string]l7.Filter{"f": f}}, plain)
	passing := startLabTLS(t, newAuthority("ca"), labOptions{filters: map[string]l7.Filter{"f": f}},
		passingThrough(plain, "vpn.example: vpn", vpn.addr))
	handshake := func(l *lab, name string) func() error {
		return func() error {
			c, err := tls.DialWithDialer(&net.Dialer{Timeout: patience}, "tcp", l.addr,
				&tls.Config{InsecureSkipVerify: true, ServerName: name})
			if err == nil {
				c.Close()
			}
			return err
		}
	}
	for _, test := range []struct {
		name    string
		connect func() error
	}{
		{"https", handshake(quic.lab, "a.example")},
		{"https beside passthrough", handshake(passing, "a.example")},
		{"passthrough", handshake(passing, "vpn.example")},
		{"quic", func() error { // the last one, because its client may connect again after a rejection
			res, err := quic.client().Get("https://a.example/")
			if err == nil {
				res.Body.Close()
			}
			return err
		}},
	} {
		name, connect := test.name, test.connect
		for _, rejected := range []bool{false, true} {
			rejects.Store(rejected)
			if err := connect(); (err != nil) != rejected {
				t.Errorf("%s: got %v, want a rejection: %v", name, err, rejected)
			}
			if hasRequests := <-calls; hasRequests == (name == "passthrough") || !rejected && len(calls) > 0 {
				t.Errorf("%s: HasRequests is %v, %d further calls", name, hasRequests, len(calls))
			}
		}
	}
}
