package filter

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

func node(t testing.TB, text string) config.Node {
	n, err := config.ParseNode("filter.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestHeadersEditsRequests(t *testing.T) {
	for _, c := range []struct {
		name, config string
		want         l7.Header
	}{
		{"set replaces all fields of a name at the position of the first", `request: { set: { X-A: "9" } }`,
			l7.Header{{Name: "x-a", Value: "9"}, {Name: "B", Value: "2"}}},
		{"set adds a missing field", `request: { set: { x-new: "1" } }`,
			l7.Header{{Name: "x-a", Value: "1"}, {Name: "B", Value: "2"}, {Name: "x-A", Value: "3"}, {Name: "x-new", Value: "1"}}},
		{"add keeps fields of the same name", `request: { add: { x-a: "4" } }`,
			l7.Header{{Name: "x-a", Value: "1"}, {Name: "B", Value: "2"}, {Name: "x-A", Value: "3"}, {Name: "x-a", Value: "4"}}},
		{"remove removes all fields of a name", `request: { remove: [X-A] }`, l7.Header{{Name: "B", Value: "2"}}},
		{"an empty value removes them as well", `request: { set: { X-A: "" } }`, l7.Header{{Name: "B", Value: "2"}}},
		{"remove, then set, then add", `request: { add: { b: "5" }, set: { b: "4" }, remove: [x-a] }`,
			l7.Header{{Name: "B", Value: "4"}, {Name: "b", Value: "5"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			f, err := headers(node(t, c.config))
			if err != nil {
				t.Fatal(err)
			}
			req := &l7.Request{Header: l7.Header{{Name: "x-a", Value: "1"}, {Name: "B", Value: "2"}, {Name: "x-A", Value: "3"}}}
			if err := f.Upstream(new(l7.Session), req); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(c.want, req.Header); diff != "" {
				t.Errorf("want -, got +\n%s", diff)
			}
			if f.Response != nil {
				t.Error("the filter has a Response phase without edits")
			}
		})
	}
}

// CGI programs cannot distinguish x_user from x-user.
func TestSettingAFieldReplacesItsCGITwins(t *testing.T) {
	for _, c := range []struct {
		config string
		want   l7.Header
	}{
		{`request: { set: { x-user: me } }`, l7.Header{{Name: "x-user", Value: "me"}}},
		{`request: { remove: [x-user] }`, l7.Header{}},
		{`request: { replace: { x-user: { regex: ".+", to: me } } }`, l7.Header{{Name: "X-User", Value: "me"}}},
		{`request: { add: { x-user: me } }`, l7.Header{{Name: "X-User", Value: "2"}, {Name: "x-user", Value: "me"}}},
		{`request: { remove: [x_user] }`, l7.Header{{Name: "X-User", Value: "2"}}},
	} {
		f, err := headers(node(t, c.config))
		if err != nil {
			t.Fatal(err)
		}
		req := &l7.Request{Header: l7.Header{{Name: "X_User", Value: "1"}, {Name: "X-User", Value: "2"}, {Name: "x_user", Value: "3"}}}
		if err := f.Upstream(new(l7.Session), req); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(c.want, req.Header); diff != "" {
			t.Errorf("%s: want -, got +\n%s", c.config, diff)
		}
	}
}

func TestHeadersEditsResponsesAndHost(t *testing.T) {
	f, err := headers(node(t, `{ request: { set: { Host: b.example } }, response: { remove: [server], set: { x-edge: "1" } } }`))
	if err != nil {
		t.Fatal(err)
	}
	req := &l7.Request{Host: "a.example"}
	res := &l7.Response{Header: l7.Header{{Name: "Server", Value: "x"}}}
	if f.Upstream(new(l7.Session), req) != nil || f.Response(new(l7.Session), res) != nil {
		t.Fatal("an error")
	}
	if req.Host != "b.example" || len(req.Header) != 0 {
		t.Errorf("got host %q, fields %v", req.Host, req.Header)
	}
	if diff := cmp.Diff(l7.Header{{Name: "x-edge", Value: "1"}}, res.Header); diff != "" {
		t.Error(diff)
	}
}

func TestHeadersReplacesAndRemovesByPattern(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header()["Set-Cookie"] = []string{"session=1; Domain=app.internal; Path=/", "theme=dark", "debug=1"}
		w.Header()["Location"], w.Header()["X-Debug-Sql"] = []string{"http://app:8080" + r.URL.Query().Get("to")}, []string{"1"}
		fmt.Fprint(w, r.Header["X-B3-Traceid"], r.Header["X-B3.flags"], r.Header["X-B3-Sampled"], r.Header["X-B3"], r.Header["Origin"])
	})
	p := proxytest.Start(t, All, through(`headers: {
    request: { remove: ["x-b3-*"], set: { x-b3-sampled: "0" }, replace: { origin: { regex: "^https(.*)", to: "http${1}" } } },
    response: { remove: ["*-debug-*", "content-*"], replace: {
      location: { regex: "^http://app:8080", to: "" },
      set-cookie: [{ regex: "^(session=.*)", to: "$1; Secure" }, { regex: "(?i); *domain=[^;]*", to: "" },
        { regex: "^debug=.*", to: "" }] } } }`, backend))
	for to, want := range map[string]string{"/cart": "/cart", "//other.example": "/other.example"} {
		res := get(t, p.URL+"?to="+to, "X-B3-TraceId", "1", "x-b3.flags", "1", "X-B3-Sampled", "1", "X-B3", "1", "Origin", "https://a")
		got := fmt.Sprintf("%q %q %q %s", res.Header["Set-Cookie"], res.Header.Get("Location"), res.Header["X-Debug-Sql"], text(t, res))
		want = `["session=1; Path=/; Secure" "theme=dark"] "` + want + `" [] [] [] [0] [1] [http://a]`
		if got != want || res.ContentLength < 0 {
			t.Errorf("got  %s with length %d\nwant %s", got, res.ContentLength, want)
		}
	}
}

func TestHeadersRejectsWrongSettings(t *testing.T) {
	for _, c := range []struct{ config, want string }{
		{`request: { sett: { a: "1" } }`, `1:12: LB`},
		{`request: { set: { "a b": "1" } }`, `"a b" is not a field name`},
		{`request: { set: { a: "1\r\nb: 2" } }`, `the value of a has a control character`},
		{`request: { set: { Content-Length: "1" } }`, `Content-Length is a connection header`},
		{`request: { remove: [transfer-encoding] }`, `transfer-encoding is a connection header`},
		{`request: { set: { "x-b3-*": a } }`, `* is not a wildcard here; write each name`},
		{`request: { remove: ["x b3-*"] }`, `is not a field name`},
		{`request: { replace: { host: { regex: a, to: b } } }`, `host can only be set`},
		{`response: { replace: { content-length: { regex: a, to: b } } }`, `is a connection header`},
		{`response: { replace: { a: { regex: "(", to: b } } }`, `regex does not compile`},
		{`response: { replace: { a: { regex: "(a)", to: $1b } } }`, `to uses $1b`},
		{`response: { replace: { a: { regex: "(a)", to: '\1' } } }`, `write $1 for a group`},
		{`response: { replace: { a: { regex: "(a)", to: "{1}" } } }`, `write $1 for a group`},
		{`response: { replace: { a: { regex: a, to: "{host}" } } }`, `placeholders are not expanded`},
		{`response: { replace: { a: { regex: a, to: "\r\nb: 1" } } }`, `has a control character`},
		{`response: { replace: { location: { regex: "~^http:", to: "https:" } } }`, `regex needs no ~ in front`},
		{`request: { set: { x-forwarded-prefix: /$1 } }`, `$1 is plain text here; write {1}`},
		{`request: { set: { x-user: '\2' } }`, `write {2} for a group`},
		{`response: { replace: { a: { regex: a } } }`, `to is missing`},
		{`request: { remove: [host] }`, `host can only be set`},
		{`response: { set: { host: a } }`, `a response has no host`},
		{`request: { remove: [a], set: { A: "1" } }`, `A is both set and removed`},
	} {
		_, err := headers(node(t, c.config))
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.config, err, c.want)
		}
	}
}

func BenchmarkHeadersSet(b *testing.B) {
	f, err := headers(node(b, `request: { set: { x-edge: "1" } }`))
	if err != nil {
		b.Fatal(err)
	}
	typical := l7.Header{{Name: "User-Agent", Value: "x"}, {Name: "Accept", Value: "x"}, {Name: "Accept-Language", Value: "x"},
		{Name: "Accept-Encoding", Value: "x"}, {Name: "Referer", Value: "x"}, {Name: "Cookie", Value: "x"},
		{Name: "Sec-Fetch-Dest", Value: "x"},
		{Name: "If-None-Match", Value: "x"}, {Name: "X-Forwarded-For", Value: "x"}, {Name: "X-Forwarded-Proto", Value: "x"}}
	req := &l7.Request{Header: append(make(l7.Header, 0, 16), typical...)}
	s := new(l7.Session)
	b.ReportAllocs()
	for b.Loop() {
		req.Header = req.Header[:len(typical)]
		f.Upstream(s, req)
	}
}

// The filter sets Cache-Control for a file. An error in its place must not be cached for
// a year.
func TestErrorsAreNotCacheable(t *testing.T) {
	p := proxytest.Start(t, All, `
routes: [{ pool: app, filters: [headers: { response: { set: { cache-control: "public, max-age=31536000, immutable" } } }] }]
pools: { app: { backends: ["127.0.0.1:1"] } }
`)
	res, err := http.Get(p.URL + "/app.js")
	if err != nil {
		t.Fatal(err)
	}
	if got := res.Header.Get("cache-control"); got != "" && got != "no-store" {
		t.Errorf("a %s is cacheable: %s", res.Status, got)
	}
}

func TestResponseHeadersDependOnTheStatus(t *testing.T) {
	const filter = `headers: { response: { status: "200-399,410", set: { cache-control: max-age=600 } } }`
	for backend, want := range map[string]bool{reflecting(t, 200): true, reflecting(t, 304): true, reflecting(t, 410): true,
		reflecting(t, 404): false, "127.0.0.1:2": false} {
		res := getRaw(t, proxytest.Start(t, All, through(filter, backend)), "/")
		if got := res.Header.Get("Cache-Control"); (got == "max-age=600") != want {
			t.Errorf("status %d has Cache-Control %q", res.StatusCode, got)
		}
	}
	refuses(t, headers, []refusal{{`{ response: { status: 200 } }`, "add remove, replace, set or add"}})
}
