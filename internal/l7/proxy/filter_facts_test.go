package proxy

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

func TestFiltersAddBoundedLogFields(t *testing.T) {
	t.Parallel()
	f := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		s.LogField("path", "replaced")
		s.LogField("path", s.Request.Target+"\"\n")
		s.LogField("long", strings.Repeat("x", 5000))
		s.LogField("method", "of the filter")
		s.LogField(`not "valid"`, "x")
		for i := range 100 {
			s.LogField(fmt.Sprint("n", i), "x")
		}
		return nil, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"f": f}},
		"log: { fields: { method: \"{method}\" } }\n"+routeWithFilters([]string{"f"}, startOrigin(t, respondWith(ok)).addr))
	log := l.startLog()
	l.dial().get("/a").want(t, "200", "ok")
	fields, _ := (<-log.lines)["fields"].(map[string]any)
	if long := fmt.Sprint(fields["long"]); len(fields) != telemetry.MaxOwnFields || fields["path"] != "/a\"\n" ||
		fields["method"] != "GET" ||
		len(long) < 1000 || len(long) > 1100 {
		t.Errorf("got %v", fields)
	}
	if n := l.proxy.count("lbd_filter_events_total", "filter", "lbd", "event", "log_field_dropped"); n != 104-telemetry.MaxOwnFields {
		t.Errorf("%v dropped fields are counted", n)
	}
}

func TestFiltersSeeTheTLSStateOfEachProtocol(t *testing.T) {
	t.Parallel()
	options := labOptions{filters: map[string]l7.Filter{"f": {Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		text := "plain"
		if c := s.TLS(); c != nil {
			text = fmt.Sprint(c.NegotiatedProtocol, c.Version, c.CipherSuite, c.CurveID, c.PeerCertificates[0].Subject)
		}
		return &l7.Response{Status: 200, Body: []byte(text)}, nil
	}}}}
	startLab(t, options, routeWithFilters([]string{"f"}, closedPort(t))).dial().get("/").want(t, "200", "plain")

	clients := newAuthority("clients")
	options.files = map[string][]byte{"ca.pem": clients.PEM()}
	l := startLabH3(t, options, strings.Replace(listenerTLS(", client_ca: ca.pem", closedPort(t)),
		"pool: app", "pool: app, filters: [f: {}]", 1))
	for _, protocol := range []string{"http/1.1", "h2", "h3"} {
		secure := l.tlsConfig()
		secure.NextProtos, secure.Certificates = []string{protocol}, []tls.Certificate{clients.pair("alice")}
		client := l.client()
		if protocol == "h3" {
			client.Transport.(*http3.Transport).TLSClientConfig = secure
		} else {
			client.Transport = &http.Transport{TLSClientConfig: secure, ForceAttemptHTTP2: protocol == "h2", DisableKeepAlives: true}
		}
		r, _ := http.NewRequest("GET", "https://"+l.addr, nil)
		res, got := exchangeH3(t, client, r)
		if want := fmt.Sprint(protocol, res.TLS.Version, res.TLS.CipherSuite, res.TLS.CurveID, " CN=alice"); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestTheLogPhaseGetsTheResult(t *testing.T) {
	t.Parallel()
	results := make(chan l7.Result, 1)
	o := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Length: 2\r\n\r\nok"))
	c := startLab(t, labOptions{filters: map[string]l7.Filter{
		"f":     {Blocking: true, Log: func(s *l7.Session, _ error) { results <- s.Result() }},
		"cache": stock.Extend(l7.Filter{}, stock.Extras{Cache: &stock.CacheSettings{MaxObject: 1 << 20}}),
	}}, routeWithFilters([]string{"f", "cache"}, o.addr)).dial()
	for _, want := range []l7.Result{
		{Status: 200, BytesOut: 2, Cache: "miss", Backend: o.addr, Attempts: 1},
		{Status: 200, BytesOut: 2, Cache: "hit"},
	} {
		c.get("/").want(t, "200", "ok")
		got := <-results
		want.Duration, want.Connect, want.FirstByte = got.Duration, got.Connect, got.FirstByte
		if got != want || got.Duration == 0 {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}
