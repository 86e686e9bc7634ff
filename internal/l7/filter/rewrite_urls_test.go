package filter

import (
	"net"
	"net/http"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

// sendAsShop sends a request for shop.example with one field.
func sendAsShop(t *testing.T, method, url, name, value string) *http.Response {
	t.Helper()
	r, _ := http.NewRequest(method, url, nil)
	r.Host = "shop.example"
	r.Header.Set(name, value)
	res, err := http.DefaultTransport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	return res
}

func TestTheURLsOfAResponseFollowARewrite(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		url := r.Header.Get("X-Url")
		w.Header().Set("Location", url)
		w.Header().Set("Content-Location", url)
		w.Header().Set("Refresh", "5; url="+url)
		w.Header().Set("Link", "<"+url+">; rel=next, <"+url+">")
		w.Header().Set("Cache-Control", "max-age=60")
	})
	const strip, move = "rewrite: { prefix: /app, to: / }", "rewrite: { prefix: /app, to: /v2, host: b.internal }"
	for filters, cases := range map[string][][3]string{
		strip: {
			{"/app/a", "/login?next=/a#b", "/app/login?next=/a#b"}, {"/app/a", "/", "/app/"},
			{"/app/a", "https://SHOP.example:443/x%2fy", "https://SHOP.example:443/app/x%2fy"},
			{"/app/a", "/app/login", "/app/login"}, {"/app/app", "/app/", "/app/app/"},
			{"/app/a", "https://id.example/login", "https://id.example/login"}, {"/app/a", "//id.example/a", "//id.example/a"},
			{"/app/a", "http://shop.example:81/a", "http://shop.example:81/a"}, {"/app/a", "b/c", "b/c"}, {"/other", "/login", "/login"},
		},
		move: {
			{"/app/a", "http://b.internal:8080/v2/b", "http://shop.example/app/b"}, {"/app/a", "/v2", "/app"}, {"/app/a", "/v22", "/v22"},
			{"/app/a", "http://b.internal.example/v2/b", "http://b.internal.example/v2/b"},
			{"/other", "http://b.internal/x", "http://shop.example/x"},
		},
		move + ", cache": {{"/app/a", "http://b.internal/v2/b", "http://shop.example/app/b"},
			{"/app/a", "hit", "http://shop.example/app/b"}},
		"cache, " + move: {{"/app/a", "http://b.internal/v2/b", "http://shop.example/app/b"},
			{"/app/a", "hit", "http://shop.example/app/b"}},
		"rewrite: { prefix: /, to: /base }": {{"/a", "/base/b", "/b"}, {"/a", "/base", "/"},
			{"/a", "/base//id.example", "/id.example"}, {"/a", "/base/\tb", "/b"}},
		`rewrite: { regex: "^/u/([a-z]+)/", to: "/home/$1/www/" }`: {{"/u/kim/a", "/home/kim/www/b/c", "/u/kim/b/c"},
			{"/u/kim/a", "/etc", "/etc"}},
		"rewrite: { prefix: /app, to: /, keep_urls: true }": {{"/app/a", "/login", "/login"}},
	} {
		p := proxytest.Start(t, All, through(filters, backend))
		for _, c := range cases {
			h, want := sendAsShop(t, "GET", p.URL+c[0], "X-Url", c[1]).Header, c[2]
			if h.Get("Location") != want || h.Get("Content-Location") != want || h.Get("Refresh") != "5; url="+want ||
				h.Get("Link") != "<"+want+">; rel=next, <"+want+">" {
				t.Errorf("%s: %s for %s: got %v, want %s", filters, c[1], c[0], h, want)
			}
		}
	}
}

func TestARedirectToThePortOfTheBackendFollowsARewrite(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		_, port, _ := net.SplitHostPort(r.Context().Value(http.LocalAddrContextKey).(net.Addr).String())
		w.Header().Set("Location", "http://"+r.Header.Get("X-Name")+":"+port+"/v2/dir/")
		w.Header().Set("Cache-Control", "max-age=60")
	})
	const move = "rewrite: { prefix: /app, to: /v2 }"
	for _, filters := range []string{move, move + ", cache", "cache, " + move} {
		p := proxytest.Start(t, All, through(filters, backend))
		for name, follows := range map[string]bool{"shop.example": true, "127.0.0.1": true, "id.example": false} {
			for range 2 {
				got := sendAsShop(t, "GET", p.URL+"/app/"+name, "X-Name", name).Header.Get("Location")
				if (got == "http://shop.example/app/dir/") != follows {
					t.Errorf("%s: a redirect to %s became %s", filters, name, got)
				}
			}
		}
	}
}

func TestTheURLsOfWebDAVFollowARewrite(t *testing.T) {
	p := proxytest.Start(t, All,
		through("rewrite: { prefix: /dav, to: /home/kim, host: b.internal }", origin(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Got", r.Header.Get("Destination")+r.Header.Get("If"))
		})))
	for _, c := range [][3]string{
		{"Destination", "http://shop.example/dav/b%20c", "http://b.internal/home/kim/b%20c"},
		{"Destination", "/dav/x/../b", "/home/kim/b"},
		{"Destination", "http://other.example/dav/b", "http://other.example/home/kim/b"},
		{"If", `<http://shop.example/dav/a> (<urn:uuid:1> ["e"])`, `<http://b.internal/home/kim/a> (<urn:uuid:1> ["e"])`},
		{"Destination", "http://b.internal/home/eve/b", ""}, {"Destination", "/dav/../home/eve", ""},
		{"Destination", "/dav/..%2Feve", ""}, {"Destination", "../eve", ""},
	} {
		res := sendAsShop(t, "MOVE", p.URL+"/dav/a", c[0], c[1])
		if got := res.Header.Get("Got"); got != c[2] || (res.StatusCode == 403) != (got == "") {
			t.Errorf("%s: %s: got %d and %q, want %q", c[0], c[1], res.StatusCode, got, c[2])
		}
	}
}
