package filter

import (
	"io"
	"net/http"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

func TestRewrite(t *testing.T) {
	for _, c := range []struct{ config, target, want string }{
		{`{ prefix: /api, to: / }`, "/api", "/"},
		{`{ prefix: /api, to: / }`, "/api/", "/"},
		{`{ prefix: /api, to: / }`, "/api/x?y=/api/z", "/x?y=/api/z"},
		{`{ prefix: /api, to: / }`, "/apix", "/apix"},
		{`{ prefix: /api, to: / }`, "/v1/api/x", "/v1/api/x"},
		{`{ prefix: /api, to: / }`, "/api//x", "/x"}, // "//x" is a host to some backends
		{`{ prefix: /api, to: / }`, `/api/\name/x`, "/name/x"},
		{`{ prefix: /api, to: /v2 }`, "/api//x", "/v2//x"},
		{`{ prefix: /api, to: /v2 }`, "/%61pi/x%2fy", "/v2/x%2Fy"},
		{`{ prefix: /api, to: /v2 }`, "//api/x//y", "/v2/x//y"},
		{`{ prefix: /api, to: /v2 }`, "/x/%2e%2e/api/y", "/v2/y"},
		{`{ prefix: /api, to: /v2 }`, "/api/../x", "/api/../x"},
		{`{ prefix: /api, to: /v2 }`, "/api%2Fx", "/api%2Fx"},
		{`{ prefix: /@me/, to: / }`, "/%40me/%40x?%40", "/%40x?%40"},
		{`{ prefix: "/%40me/%c3%a9", to: /e }`, "/@me/%C3%A9/x", "/e/x"},
		{`{ prefix: /api, to: / }`, "/api?q", "/?q"},
		{`{ prefix: /api, to: /v2 }`, "/api", "/v2"},
		{`{ prefix: /api, to: /v2 }`, "/api/x%2Fy;z", "/v2/x%2Fy;z"},
		{`{ prefix: /api, to: /v2/ }`, "/api/x", "/v2/x"},
		{`{ prefix: /api/, to: /v2 }`, "/api/x", "/v2/x"},
		{`{ prefix: /api/, to: /v2 }`, "/api", "/api"},
		{`{ prefix: /, to: /base }`, "/x", "/base/x"},
		{`{ prefix: /, to: /base/ }`, "/", "/base/"},
		{`{ prefix: /, to: /base }`, "*", "*"},
		{`{ regex: "^/v([0-9]+)/(.*)$", to: "/$2/v$1" }`, "/v12/a/b?q=1", "/a/b/v12?q=1"},
		{`{ regex: "^/v([0-9]+)/", to: "/v${1}0/" }`, "/v1/a", "/v10/a"},
		{`{ regex: "^/(?P<user>[a-z]+)", to: "/of/$user" }`, "/bob/x", "/of/bob/x"},
		{`{ regex: "^/old", to: "/new" }`, "/other?x=/old", "/other?x=/old"},
		{`{ regex: "^/a/?/(b/){1,2}", to: "/" }`, "/a/b/b/c", "/c"},
		{`{ regex: "~([a-z]+)", to: "$1" }`, "/~kim", "/kim"},
		{`{ regex: "/+", to: "/" }`, "//a///b", "/a/b"},
		{`{ regex: "^/strip/(.*)$", to: "$1" }`, "/strip/a", "/a"},
		{`{ regex: "^/strip/(.*)$", to: "$1" }`, "/s%74rip/a%40b", "/a%40b"},
		{`{ regex: "^/@([a-z]+)/", to: "/of/$1/" }`, "/%40bob/x%2Fy", "/of/bob/x%2Fy"},
		{`{ regex: "^/strip(.*)$", to: "/$1" }`, "/strip/a", "/a"},
		{`{ regex: "^/strip/(.*)$", to: "$1" }`, "/strip/", "/"},
		{`{ host: b.example }`, "/x", "/x"},
		{`{ to: /index.html }`, "/a/b?c", "/index.html?c"},
		{`{ to: "/x?" }`, "/a?b=1", "/x"},
		{`{ to: "/x?{query}" }`, "/a?b=%2F&c", "/x?b=%2F&c"},
		{`{ to: "/index.php?page={path}&{query}" }`, "/a&b=1", "/index.php?page=%2Fa%26b%3D1"},
		{`{ to: "/x?a={query.b}" }`, "/?b=1%26c%3D2+3", "/x?a=1%26c%3D2%203"},
		{`{ prefix: /a, to: "/b?c=1" }`, "/a/x?d", "/b/x?c=1"},
		{`{ prefix: /a, to: "/b?c=1" }`, "/ax?d", "/ax?d"},
		{`{ regex: "^/u/(.*)", to: "/user?id=$1&{query}" }`, "/u/1&admin=1;a+b%20?x=$1", "/user?id=1%26admin%3D1%3Ba%2Bb%20&x=$1"},
		{`{ regex: "^/u/(?P<id>a)(b)?", to: "/u?i=$id&j=${2}0&k=$$" }`, "/u/a", "/u?i=a&j=0&k=$"},
		{`{ regex: "^/u/(.*)", to: "/user?id=$1" }`, "/v?x", "/v?x"},
		{`{ query: { remove: [a] } }`, "/?a=1&b=%2f&%61&ab=2", "/?b=%2f&ab=2"},
		{`{ query: { remove: [a] } }`, "/?a=1;c=2", "/"},
		{`{ query: { remove: [a, b_c, "d[e]"] } }`, "/?A=1&a[]=2&a%5Bx%5D=3&a%00x=4&b.c=5&b+c=6&d[e][]=7&d[f]=8&x[a]=9", "/?d[f]=8&x[a]=9"},
		{`{ query: { set: { a: "x y&{method}" } } }`, "/?a=1&b=2;a=3;c&+a=4", "/?b=2;c&a=x+y%26"},
		{`{ query: { set: { a: "{header.a}", b: "" } } }`, "/?a=1", "/?b="},
		{`{ query: { set: { a: "{query}" } } }`, "/?b=1&c", "/?b=1&c&a=b%3D1%26c"},
		{`{ to: "/x?a=1&b=2", query: { set: { a: "3" } } }`, "/", "/x?b=2&a=3"},
		{`{ query: { set: { a: b } } }`, "*", "*"},
	} {
		f := built(t, rewrite, c.config)
		r := &l7.Request{Target: c.target}
		if err := f.Upstream(&l7.Session{Request: new(*r)}, r); err != nil || r.Target != c.want {
			t.Errorf("%s: %s became %s, want %s (%v)", c.config, c.target, r.Target, c.want, err)
		}
	}
}

// The backend always gets a path that begins with a slash, and the query of the client.
func TestRewriteReturnsValidTargets(t *testing.T) {
	filters := []l7.Filter{
		built(t, rewrite, `{ prefix: /a, to: / }`), built(t, rewrite, `{ prefix: /a/, to: /b }`),
		built(t, rewrite, `{ regex: "a(.*)b", to: "$1" }`), built(t, rewrite, `{ regex: "^/", to: "/$0" }`),
	}
	rapid.Check(t, func(t *rapid.T) {
		query := rapid.StringMatching(`(\?[a/?%2]{0,5})?`).Draw(t, "query")
		r := &l7.Request{Target: "/" + rapid.StringMatching(`[ab/%2.;]{0,12}`).Draw(t, "path") + query}
		filters[rapid.IntRange(0, len(filters)-1).Draw(t, "filter")].Upstream(&l7.Session{Request: r}, r)
		if got := r.Target; got == "" || got[0] != '/' || r.Target[len(urlpath.Raw(r.Target)):] != query {
			t.Fatalf("got %q, the query was %q", got, query)
		}
	})
}

func TestRewriteThroughAProxy(t *testing.T) {
	backend := origin(t, func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Host+" "+r.RequestURI) })
	p := proxytest.Start(t, All,
		"routes: [ { match: { path: /api }, filters: [ rewrite: { prefix: /api, to: /, host: b.example } ], pool: app } ]\npools: { app: { backends: [\""+backend+"\"] } }")
	body, _ := io.ReadAll(get(t, p.URL+"/api/x%20y?z").Body)
	if string(body) != "b.example /x%20y?z" {
		t.Errorf("the backend got %s", body)
	}
}

func TestRewriteRejectsWrongSettings(t *testing.T) {
	refuses(t, rewrite, []refusal{
		{`{}`, `needs to, query or host`},
		{`{ prefix: /a, regex: /b, to: /c }`, `prefix or regex, not both`},
		{`{ prefix: /a }`, `to is ""; it must begin with /`},
		{`{ prefix: a, to: /b }`, `prefix is "a"; it must begin with /`},
		{`{ prefix: /api/*, to: / }`, `prefix /api/* has a *`},
		{`{ prefix: /a, to: $1 }`, `$1 is plain text here; write {1}`},
		{`{ prefix: /a, to: "/b?c#d" }`, `percent-encode spaces, #`},
		{`{ prefix: /a, to: "/b c" }`, `percent-encode spaces, #`},
		{`{ to: "/{path} x" }`, `to is "/{path} x"`},
		{`{ prefix: /a, to: "/b?c=$1" }`, `write {1}`},
		{`{ regex: "(a)", to: "/b?c=$2" }`, `to uses $2`},
		{`{ query: { remove: ["utm_*"] } }`, `write each whole name`},
		{`{ regex: "(", to: /b }`, `regex does not compile: missing closing )`},
		{`{ regex: "//+", to: / }`, `resolved before matching; normalize: true on the listener`},
		{`{ regex: "/{2,}", to: / }`, `resolved before`},
		{`{ regex: "^(.*/)(/.*)", to: $1 }`, `resolved before`},
		{`{ regex: "^static/(.*)", to: /$1 }`, `matches no request: paths begin with /`},
		{`{ regex: "a^/b", to: / }`, `nothing can come before ^`},
		{`{ regex: '^/a\?id=(.*)', to: /$1 }`, `the query is not part of the path`},
		{`{ regex: "~^/a/(.*)", to: /$1 }`, `regex needs no ~ in front`},
		{`{ regex: "^/a/(.*)", to: '/\1' }`, `write $1 for a group`},
		{`{ regex: "(a)", to: /$2 }`, `to uses $2`},
		{`{ regex: "(a)", to: /$1_small }`, `write $${1}_small`},
		{`{ host: "a/b" }`, `"a/b" is not a host`},
	})
}

func TestFiltersKeepTheirGuardsUnderOtherNames(t *testing.T) {
	backend := origin(t, func(http.ResponseWriter, *http.Request) {})
	renamed := map[string]stock.Builder{"mount": All["rewrite"], "tag": All["request_id"]}
	p := proxytest.Start(t, renamed, `
routes:
  - { match: { path: /app }, filters: [ mount: { prefix: /app, to: /public } ], pool: app }
  - { match: { path: /login }, filters: [ tag ], pool: app }
  - { pool: app }
pools: { app: { backends: ["`+backend+`"] } }`)
	for target, want := range map[string]int{"/app/x": 200, "/app/x/..%2fy": 400, "/app/x/..%00": 400, "/app/x/%2e%2e%0a": 400,
		"/app/x%00y%0A": 200, "/login;jsessionid=1": 200} {
		if got := get(t, p.URL+target).StatusCode; got != want {
			t.Errorf("%s has the status %d, want %d", target, got, want)
		}
	}
}
