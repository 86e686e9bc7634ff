package filter

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func startTTL(t *testing.T, filters string) *proxytest.Proxy {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, "page") })
	return proxytest.Start(t, All, fmt.Sprintf("trusted: [127.0.0.0/8]\nroutes: [{ name: shop, filters: [%s], pool: app }]\n"+
		"pools: { app: { backends: [%q] } }", filters, backend))
}

func TestTTLSharesAResponseOnlyIfEachHeaderIsHarmlessOrInTheKey(t *testing.T) {
	t.Parallel()
	browser := []string{"Accept: text/html", "Accept-Language: en", "Sec-Fetch-Mode: navigate", "Sec-CH-UA-Mobile: ?0", "Priority: u=0, i",
		"Upgrade-Insecure-Requests: 1", "Referer: https://a/", "X-Forwarded-For: 192.0.2.1", "Traceparent: 1"}
	cloudflare := append([]string{"CF-Ray: 1", "CF-Visitor: {}", "CF-IPCountry: DE", "CF-Connecting-IP: 192.0.2.1", "CDN-Loop: c"}, browser...)
	cloudFront := append([]string{"X-Amz-Cf-Id: 1", "Via: 2.0 c", "CloudFront-Viewer-Country: DE", "CloudFront-Is-Mobile-Viewer: false"}, browser...)
	const ttl = "cache: { ttl: 1h }"
	for _, c := range []struct {
		filters string
		fields  []string
		isHit   bool
	}{
		{ttl, cloudflare, true},
		{ttl, cloudFront, true},
		{ttl, []string{"X-Tenant-Id: a"}, false},
		{ttl, []string{"Accept-Profile: a"}, false},
		{ttl, []string{"Cf-Access-Authenticated-User-Email: a"}, false},
		{"cache: { ttl: 1h, key: { header: [x-tenant-id] } }", []string{"X-Tenant-Id: a"}, true},
		{"cache: { ttl: 1h, harmless: [x-app-*] }", []string{"X-App-Version: 1"}, true},
		{"request_id: { header: x-trace }, headers: { request: { set: { x-site: a } } }, " + ttl, []string{"X-Site: b"}, true},
		{"headers: { request: { add: { x-site: a } } }, " + ttl, nil, true},
		{"headers: { request: { add: { x-site: a } } }, " + ttl, []string{"X-Site: b"}, false},
	} {
		p := startTTL(t, c.filters)
		text(t, getRaw(t, p, "/", c.fields...))
		if status := getRaw(t, p, "/", c.fields...).Header.Get("Cache-Status"); strings.Contains(status, "hit") != c.isHit {
			t.Errorf("%s with %q: %s", c.filters, c.fields, status)
		}
	}
}

func TestAHeaderInVaryIsPartOfTheKey(t *testing.T) {
	t.Parallel()
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Vary", "X-Tenant-Id")
		fmt.Fprint(w, r.Header.Get("X-Tenant-Id"), r.Header.Get("X-Role"))
	})
	p := proxytest.Start(t, All, fmt.Sprintf("routes: [{ filters: [cache: { ttl: 1h }], pool: app }]\npools: { app: { backends: [%q] } }", backend))
	for i, c := range []struct {
		fields []string
		body   string
		isHit  bool
	}{
		{[]string{"X-Tenant-Id: a"}, "a", false},
		{[]string{"X-Tenant-Id: a"}, "a", true},
		{[]string{"X-Tenant-Id: b"}, "b", false},
		{[]string{"X-Tenant-Id: b"}, "b", true},
		{[]string{"X-Tenant-Id: a", "X-Role: dmin"}, "admin", false},
		{[]string{"X-Tenant-Id: a"}, "a", true},
		{nil, "", false},
	} {
		res := getRaw(t, p, "/", c.fields...)
		if body, status := text(t, res), res.Header.Get("Cache-Status"); body != c.body || strings.Contains(status, "hit") != c.isHit {
			t.Errorf("request %d with %q: %q, %s", i, c.fields, body, status)
		}
	}
}

func TestTheHeaderThatCostsMostHitsIsNamed(t *testing.T) {
	t.Parallel()
	p := startTTL(t, "cache: { ttl: 1h }")
	isNamed := func() bool {
		return slices.ContainsFunc(p.Stats().Samples, func(s stats.Sample) bool {
			return s.Name == stats.MetricCacheUnknownHeader && s.Label("route") == "shop" && s.Label("header") == "x-new-cdn"
		})
	}
	send := func(fields ...string) {
		for range 60 {
			fetchWith(t, p.URL, fields...)
		}
	}
	if send("X-New-CDN", "1"); !isNamed() {
		t.Error("no sample names the header")
	}
	why, err := p.ExplainCache(t.Context(), api.CacheQuery{Listener: "web", Method: "GET", Scheme: "http", Target: "/",
		Host: p.Addr, Header: map[string]string{"X-New-CDN": "1"}})
	if err != nil || !strings.Contains(why.Verdict, "the header X-New-CDN") {
		t.Errorf("got %q, %v", why.Verdict, err)
	}
	if send(); isNamed() {
		t.Error("the header is named although half of the requests are hits")
	}
}
