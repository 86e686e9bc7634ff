package filter

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/proxytest"
)

func TestErrorPagesReplaceTheTextOfTheProxy(t *testing.T) {
	const page, object, broken = "<h1>Sorry</h1>", `{"error":"unavailable"}`, "from the backend"
	app := origin(t, func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(503); io.WriteString(w, broken) })
	trace := origin(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		w.Header().Set("Retry-After", "7")
		w.WriteHeader(500)
		if r.URL.Path != "/trace/empty" {
			w.Write(make([]byte, 1<<20))
		}
	})
	p := proxytest.StartWithFiles(t, All, map[string][]byte{"sorry.html": []byte(page), "sorry.json": []byte(object)}, `
routes:
  - match: { path: /app }
    filters: [error_page: { file: sorry.html }]
    pool: app
  - match: { path: /app-page }
    filters: [error_page: { file: sorry.html, backends: true }]
    pool: app
  - match: { path: /trace/cache }
    filters: [error_page: { file: sorry.html, backends: true }, cache]
    pool: trace
  - match: { path: /trace }
    filters: [error_page: { file: sorry.html, backends: true }, compress]
    pool: trace
  - match: { path: /down }
    filters: [compress, error_page: { file: sorry.html }, error_page: { file: sorry.json }]
    pool: down
  - match: { path: /denied }
    filters: [error_page: { file: sorry.html, status: 403 }, access: { deny: 127.0.0.1/32 }]
    pool: app
  - match: { path: /unchanged }
    filters: [access: { deny: 127.0.0.1/32 }, error_page: { file: sorry.html, status: 403 }]
    pool: app
  - match: { path: /maintenance }
    filters: [error_page: { file: sorry.html }]
    respond: { status: 503, headers: { retry-after: "600" } }
  - match: { path: /text }
    filters: [error_page: { file: sorry.html }]
    respond: { status: 503, body: "a text" }
pools:
  app: { backends: ["`+app+`"] }
  trace: { backends: ["`+trace+`"] }
  down: { backends: ["127.0.0.1:1"] }
`)
	const browser = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
	for _, c := range []struct {
		path, accept string
		status       int
		body, kind   string
		retryAfter   string
	}{
		{"/app", browser, 503, broken, "text/plain; charset=utf-8", ""},
		{"/app-page", browser, 503, page, "text/html; charset=utf-8", ""},
		{"/app-page", "application/json", 503, broken, "text/plain; charset=utf-8", ""},
		{"/trace", browser, 500, page, "text/html; charset=utf-8", "7"},
		{"/trace/empty", browser, 500, page, "text/html; charset=utf-8", "7"},
		{"/trace/cache", browser, 500, page, "text/html; charset=utf-8", "7"},
		{"/down", browser, 502, page, "text/html; charset=utf-8", ""},
		{"/down", "*/*", 502, page, "text/html; charset=utf-8", ""},
		{"/down", "", 502, page, "text/html; charset=utf-8", ""},
		{"/down", "application/json, text/plain, */*", 502, object, "application/json", ""},
		{"/down", "image/png", 502, "502 Bad Gateway: connect_failed\n", "text/plain; charset=utf-8", ""},
		{"/denied", browser, 403, page, "text/html; charset=utf-8", ""},
		{"/unchanged", browser, 403, "403 Forbidden: access_denied\n", "text/plain; charset=utf-8", ""},
		{"/maintenance", browser, 503, page, "text/html; charset=utf-8", "600"},
		{"/text", browser, 503, "a text", "text/plain; charset=utf-8", ""},
	} {
		for _, method := range []string{"GET", "HEAD"} {
			req, err := http.NewRequest(method, p.URL+c.path, nil)
			if err != nil {
				t.Fatal(err)
			}
			if c.accept != "" {
				req.Header.Set("Accept", c.accept)
			}
			req.Header.Set("Accept-Encoding", "gzip")
			res, err := raw.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			body, err := io.ReadAll(res.Body)
			res.Body.Close()
			if err != nil {
				t.Fatal(err)
			}
			want := c.body
			if method == "HEAD" {
				want = ""
			}
			if string(body) != want || res.StatusCode != c.status || res.Header.Get("Content-Type") != c.kind ||
				res.Header.Get("Content-Encoding") != "" ||
				res.Header.Get("Retry-After") != c.retryAfter || res.ContentLength != int64(len(c.body)) {
				t.Errorf("%s %s for %q: got %d %v with %d bytes, %q",
					method, c.path, c.accept, res.StatusCode, res.Header, res.ContentLength, body)
			}
		}
	}
}

func TestErrorPagesLetASignInByNTLMComplete(t *testing.T) {
	app := origin(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("Authorization") {
		case "NTLM " + r.RemoteAddr: // the token is valid only on its connection
			io.WriteString(w, "mail")
		case "NTLM one":
			w.Header().Set("WWW-Authenticate", "NTLM "+r.RemoteAddr)
			http.Error(w, strings.Repeat("x", 256<<10), http.StatusUnauthorized)
		default:
			w.Header().Set("WWW-Authenticate", "NTLM")
			http.Error(w, "denied", http.StatusUnauthorized)
		}
	})
	p := proxytest.StartWithFiles(t, All, map[string][]byte{"sorry.html": []byte("sorry")}, fmt.Sprintf(`
routes: [ { filters: [error_page: { file: sorry.html, status: 401, backends: true }], pool: app } ]
pools: { app: { backends: [%q] } }`, app))
	client := &http.Transport{MaxConnsPerHost: 1}
	defer client.CloseIdleConnections()
	get := func(credentials string) (challenge, body string) {
		r, _ := http.NewRequest("GET", p.URL, nil)
		r.Header.Set("Authorization", credentials)
		res, err := client.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		return res.Header.Get("WWW-Authenticate"), text(t, res)
	}
	if _, body := get("NTLM wrong"); body != "sorry" {
		t.Errorf("a failed authentication got %q", body)
	}
	challenge, _ := get("NTLM one")
	if _, body := get(challenge); body != "mail" {
		t.Errorf("the last step got %q", body)
	}
}

func TestErrorPagesRejectWrongSettings(t *testing.T) {
	refuses(t, errorPage, []refusal{
		{"{ status: 502 }", "file is missing"},
		{"{ file: sorry.php }", "must end in .html, .json, .txt or .xml"},
		{"{ file: sorry.html, status: 200-599 }", "200 is not an error status"},
	})
}
