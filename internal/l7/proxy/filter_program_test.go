package proxy

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// These tests write filters as an ordinary Go program would.

const (
	oneListener = "listeners: { web: { bind: \"127.0.0.1:1\" } }\n"
	onlyFilter  = oneListener + "routes: [ { filters: [f] } ]\n"
	notFollowed = "503 Service Unavailable: no_healthy_backend\n"
)

func withF(f l7.Filter) labOptions {
	return labOptions{stock: true, filters: map[string]l7.Filter{"f": f}}
}

// pickByTarget sends /ADDRESS?NAME to that address, with that TLS name.
var pickByTarget = stock.Borrowing(l7.Filter{Pick: func(s *l7.Session) (*l7.Backend, error) {
	return &l7.Backend{Address: s.Request.Path()[1:], ServerName: s.Request.Query()}, nil
}})

func TestStringsStayValidUnlessAFilterBorrowsThem(t *testing.T) {
	t.Parallel()
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) { w.Header().Set("X-User", r.Header.Get("X-User")) })
	for _, borrows := range []bool{false, true} {
		var intact atomic.Bool
		var kept, want []string
		keep := func(all ...string) {
			for _, text := range all {
				kept, want = append(kept, text), append(want, strings.Clone(text))
			}
			intact.Store(slices.Equal(kept, want))
		}
		f := l7.Filter{
			Request: func(s *l7.Session) (*l7.Response, error) {
				keep(s.Request.Header.Get("x-user"), s.Request.Path(), s.Host())
				return nil, nil
			},
			Upstream: func(_ *l7.Session, r *l7.Request) error {
				keep(r.Header.Get("x-request-id"), r.Header.Get("x-forwarded-for"))
				return nil
			},
			Response: func(_ *l7.Session, r *l7.Response) error { keep(r.Header.Get("x-user")); return nil },
		}
		c := startLab(t, withF(stock.Extend(f, stock.Extras{Borrows: borrows})), routed("filters: [f, request_id]", backend)).dial()
		for i := range 20 {
			user := strings.Repeat(fmt.Sprint(i%10), 1+i*100)
			c.send(fmt.Sprintf("GET /%d HTTP/1.1\r\nHost: h%[1]d\r\nX-User: %s\r\n\r\n", i, user)).response().want(t, "200", "")
		}
		if intact.Load() == borrows {
			t.Errorf("Borrows is %v, and the strings are intact: %v", borrows, intact.Load())
		}
	}
}

func TestCountCopiesItsLabels(t *testing.T) {
	t.Parallel()
	l := startLab(t, withF(stock.Borrowing(l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		if tenant := s.Request.Header.Get("x-tenant"); tenant != "" {
			stock.Of(s).Count("tenant", tenant)
		}
		return &l7.Response{Status: 200}, nil
	}})), routed("filters: [f]", closedPort(t)))
	c := l.dial()
	for _, field := range []string{"X-Tenant: public", "X-Tenant: public", "X-Secret: hidden"} {
		c.send("GET / HTTP/1.1\r\nHost: a\r\n" + field + "\r\n\r\n").response()
	}
	if got := fmt.Sprint(l.proxy.Stats().Samples); !strings.Contains(got, "public") || strings.Contains(got, "hidden") {
		t.Errorf("the metrics are %s", got)
	}
}

func TestAFilterMayReturnOneResponseToAllClients(t *testing.T) {
	t.Parallel()
	shared := &l7.Response{Status: 200}
	f := l7.Filter{Request: func(*l7.Session) (*l7.Response, error) { return shared, nil }}
	startLab(t, withF(f), routed("filters: [request_id, f]", closedPort(t))).dial().get("/").want(t, "200", "")
	if len(shared.Header) > 0 {
		t.Errorf("the next client would get %v", shared.Header)
	}
}

func TestAPickedAddressKeepsItsConnectionAcrossReloads(t *testing.T) {
	t.Parallel()
	peerOf := func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.RemoteAddr) }
	a, b := startBackend(t, peerOf), strings.Replace(startBackend(t, peerOf), "127.0.0.1", "localhost", 1)
	l := startLab(t, withF(pickByTarget), onlyFilter)
	c := l.dial()
	first, second := c.get("/"+a).body, c.get("/"+b).body
	l.configure(onlyFilter + "pools: { other: { backends: [] } }")
	c.get("/"+a).want(t, "200", first)
	c.get("/"+b).want(t, "200", second)
}

func TestIdleConnectionsToAPickedAddressClose(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	closed := make(chan string, 1)
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send(ok)
		closed <- c.readAll()
	})
	document := oneListener + "routes: [ { filters: [f], pool: app } ]\npools: { app: { connections: { idle_timeout: 1s } } }"
	l := startLab(t, withF(pickByTarget), document)
	l.dial().get("/"+o.addr).want(t, "200", "ok")
	l.advanceUntil(loop.Tick, func() bool { return len(closed) > 0 })
	if end := <-closed; strings.Contains(end, "timeout") {
		t.Error("the connection stays open")
	}
}

func TestAChoiceThatCannotBeFollowedReachesNoOtherBackend(t *testing.T) {
	t.Parallel()
	drained, other := startNamedHTTP(t, "d", nil), startNamedHTTP(t, "o", nil)
	choices := map[string]*l7.Backend{
		"/removed": {PoolName: "app", Address: "192.0.2.1:80"},
		"/member":  {PoolName: "app", Address: drained},
		"/address": {Address: drained},
		"/empty":   {},
		"/url":     {Address: "http://" + other},
	}
	f := l7.Filter{Pick: func(s *l7.Session) (*l7.Backend, error) { return choices[s.Request.Target], nil }}
	l := startLab(t, withF(f), routed("filters: [f]", drained, other))
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "app", Address: drained}: {Drain: true}}})
	for path := range choices {
		l.dial().get(path).want(t, "503", notFollowed)
	}
	l.dial().get("/").want(t, "200", "o")
}

func TestEachPickedServerNameIsVerified(t *testing.T) {
	t.Parallel()
	ca := certtest.New("ca")
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, r.TLS.ServerName)
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{ca.Issue(time.Hour, "a", "a.example", "b.example").TLS()}}
	server.StartTLS()
	defer server.Close()
	options, target := withF(pickByTarget), "/"+server.Listener.Addr().String()
	options.files = map[string][]byte{"ca.pem": ca.PEM()}
	c := startLab(t, options, oneListener+"routes: [ { filters: [f], pool: app } ]\npools: { app: { tls: { ca: ca.pem } } }").dial()
	for _, name := range []string{"a.example", "b.example", "a.example"} {
		c.get(target+"?"+name).want(t, "200", name)
	}
	const untrusted = "502 Bad Gateway: upstream_tls\n"
	c.get(target+"?c.example").want(t, "502", untrusted)
	startLab(t, options, onlyFilter).dial().get(target+"?a.example").want(t, "502", untrusted) // by the CAs of the system
}

func TestAnOwnFilterAfterTheCacheMustBeCacheable(t *testing.T) {
	t.Parallel()
	request := func(*l7.Session) (*l7.Response, error) { return nil, nil }
	for _, c := range []struct {
		f           l7.Filter
		order, want string
	}{
		{l7.Filter{Request: request}, "f, cache", "<nil>"},
		{l7.Filter{Request: request}, "cache, f", "without passing f"},
		{l7.Filter{Request: request, Cacheable: true}, "cache, f", "<nil>"},
		{l7.Filter{Request: request, Cacheable: true, Authorizes: true}, "cache, f", "without passing f"},
		{pickByTarget, "cache, f", "without passing f"},
		{pickByTarget, "f, cache", "<nil>"},
	} {
		filters := filter.With(map[string]l7.Builder{"f": func(l7.Settings) (l7.Filter, error) { return c.f, nil }})
		_, err := config.Parse([]byte(routed("filters: ["+c.order+"]", "192.0.2.1:80")), config.Options{Filters: stock.Check(filters)})
		if !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %s", c.order, err, c.want)
		}
	}
}

func TestAFilterWithItsOwnBoundHoldsMoreRequests(t *testing.T) {
	t.Parallel()
	const clients = 2*engine.MaxBlocking + 10
	var waiting atomic.Int64
	all := make(chan struct{})
	l := startLab(t, withF(l7.Filter{Blocking: true, MaxBlocking: clients, Request: func(s *l7.Session) (*l7.Response, error) {
		if waiting.Add(1) == clients {
			close(all)
		}
		select {
		case <-all:
		case <-s.Context().Done():
		}
		return &l7.Response{Status: 200}, nil
	}}), routed("filters: [f]", closedPort(t)))
	var held []*peer
	for range clients {
		held = append(held, l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
	}
	for _, c := range slices.Backward(held) {
		c.response().want(t, "200", "")
	}
}

func TestAFilterSuppliesCertificates(t *testing.T) {
	t.Parallel()
	const slow = 64 // more than the handshakes that compute at once
	ca := certtest.New("ca")
	entered, released := make(chan bool, slow), make(chan bool, slow)
	l := startLab(t, withF(stock.Extend(l7.Filter{}, stock.Extras{Certificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		switch hello.ServerName {
		case "slow.example":
			entered <- true
			<-hello.Context().Done()
			released <- true
			return nil, nil
		case "unknown.example":
			return nil, nil
		case "error.example":
			return nil, errors.New("in a test")
		case "panic.example":
			panic("in a test")
		case "empty.example":
			return new(tls.Certificate), nil
		}
		return new(ca.Issue(time.Hour, "a", hello.ServerName).TLS()), nil
	}})), `
listeners: { web: { bind: "127.0.0.1:1", protocol: https, tls: {}, filters: [f] } }
routes: [ { respond: { body: ok } } ]`)
	handshake := func(c net.Conn, name string) error {
		return tls.Client(c, &tls.Config{ServerName: name, RootCAs: ca.Pool()}).Handshake()
	}
	for range slow {
		go handshake(l.dial().Conn, "slow.example")
		<-entered
	}
	for _, name := range []string{"unknown", "error", "panic", "empty", "good"} {
		if err := handshake(l.dial().Conn, name+".example"); (err == nil) != (name == "good") {
			t.Errorf("%s: %v", name, err)
		}
	}
	challenge := tls.Client(l.dial().Conn, &tls.Config{ServerName: "a.example", RootCAs: ca.Pool(), NextProtos: []string{"acme-tls/1"}})
	if got, err := io.ReadAll(challenge); len(got) > 0 || challenge.ConnectionState().NegotiatedProtocol != "acme-tls/1" {
		t.Errorf("a TLS-ALPN-01 challenge got %q, %v", got, err)
	}
	l.proxy.Drain(time.Now(), time.Now())
	for range slow {
		<-released
	}
}

func TestMistakesInAPhaseAdmitNobody(t *testing.T) {
	t.Parallel()
	f := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		var none *l7.Error
		switch s.Request.Query() {
		case "nil-pointer":
			return nil, none
		case "wrapped-nil-pointer":
			return nil, errors.Join(none)
		case "unknown-pool":
			s.Pool = s.PoolNamed("typo")
		case "response":
			s.Response = &l7.Response{Status: 403}
		case "backend":
			s.Backend = &l7.Backend{Address: "192.0.2.1:80"}
		case "no-status":
			return &l7.Response{}, nil
		}
		return nil, nil
	}, Pick: func(s *l7.Session) (*l7.Backend, error) {
		if s.Request.Query() == "late-unknown-pool" {
			s.Pool = s.PoolNamed("typo")
		}
		return nil, nil
	}}
	l := startLab(t, withF(f), routed("filters: [f]", startNamedHTTP(t, "a", nil)))
	for _, mistake := range []string{"nil-pointer", "wrapped-nil-pointer", "response", "backend"} {
		l.dial().get("/?"+mistake).want(t, "500", "500 Internal Server Error: filter_error\n")
	}
	l.dial().get("/?unknown-pool").want(t, "503", notFollowed)
	l.dial().get("/?late-unknown-pool").want(t, "503", notFollowed)
	l.dial().get("/?no-status").want(t, "200", "")
}
