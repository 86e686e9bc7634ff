package static_test

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/l7/l7test"
)

const tree = `
mkdir -p www/docs www/empty www/.git www/.well-known www/private "www/a b"
for f in outside www/index.html www/a.css www/upload www/docs/index.html www/.env www/.git/config www/.well-known/x www/private/x "www/a b/index.html"; do
	printf "$f" >"$f"
done
seq 100000 >www/long.html
mkfifo www/fifo
ln -s a.css www/inner
ln -s ../outside www/outer`

const routes = `
routes:
  - { match: { path: /static/private }, filters: [ basic_auth: { file: users } ], files: DIR/www/private }
  - { match: { path: [/static, =/a.css] }, files: DIR/www }
  - { match: { path: /app/ }, files: { root: DIR/www, fallback: index.html } }
  - { match: { path: /manual }, filters: [ rewrite: { prefix: /manual, to: /docs } ], files: DIR/www }
  - { match: { path: /cached, header: { x-docs: true } }, filters: [ compress: {}, cache: { ttl: 1h } ], files: DIR/www/docs }
  - { match: { path: /cached }, filters: [ compress: {}, cache: { ttl: 1h } ], files: DIR/www }
  - files: DIR/missing`

func TestARouteServesItsFolderAndNothingElse(t *testing.T) {
	dir := t.TempDir()
	sh := func(script string) {
		cmd := exec.Command("sh", "-ec", script)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	sh(tree)
	hash, _ := bcrypt.GenerateFromPassword([]byte("b"), bcrypt.MinCost)
	p := l7test.StartWithFiles(t, nil, map[string][]byte{"users": fmt.Appendf(nil, "a:%s\n", hash)}, strings.ReplaceAll(routes, "DIR", dir))
	expect := func(request, field string, status int, want string) http.Header {
		t.Helper()
		method, target, _ := strings.Cut(request, " ")
		r, _ := http.NewRequest(method, p.URL+target, nil)
		if name, value, ok := strings.Cut(field, ": "); ok {
			r.Header.Set(name, value)
		}
		res, err := http.DefaultTransport.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		if got := fmt.Sprintf("%v <%s>", res.Header, body); err != nil || res.StatusCode != status || !strings.Contains(got, want) {
			t.Errorf("%s: %d %.400s, %v; want %d with %s", request, res.StatusCode, got, err, status, want)
		}
		return res.Header
	}
	expect("GET /static/a.css/.", "", 404, "")
	for target, want := range map[string]string{
		"/static/": "<www/index.html>", "/static/index.html": "<www/index.html>", "/static/docs/": "<www/docs/index.html>",
		"/static/a.css?v=1": "text/css", "/a.css": "<www/a.css>", "/st%61tic//a.css": "<www/a.css>", "/static/inner": "<www/a.css>",
		"/static/upload": "application/octet-stream", "/static/.well-known/x": "<www/.well-known/x>",
		"/static/a%20b/": "<www/a b/index.html>",
		"/app/users/7":   "<www/index.html>", "/app/": "no-cache", "/app/a.css": "<www/a.css>", "/manual/": "<www/docs/index.html>",
		"/cached/": "<www/index.html>", "/cached/long.html": "\n100000\n>",
	} {
		expect("GET "+target, "", 200, want)
	}
	for target, to := range map[string]string{
		"/static": "./static/", "/static/docs?q=1": "./docs/?q=1", "/static/a%20b": "./a%20b/", "/manual": "./manual/",
	} {
		expect("GET "+target, "", 301, "Location:["+to+"]")
	}
	for _, name := range []string{"none", "empty", "empty/", "a.css/", "fifo", ".env", "%2Eenv",
		".git/config", "docs%2Findex.html", strings.Repeat("n", 300)} {
		expect("GET /static/"+name, "", 404, "")
	}
	expect("GET /app/.env", "", 404, "")
	expect("GET /static/outer", "", 403, "")
	expect("GET /elsewhere", "", 503, "")
	expect("POST /static/a.css", "", 405, "GET, HEAD")
	expect("GET /static/private/x", "", 401, "")
	expect("GET /static//private/x", "", 401, "")
	expect("GET /static/private/x", "Authorization: Basic YTpi", 200, "<www/private/x>")
	expect("GET /static/a.css", "Range: bytes=4-4", 206, "<a>")
	expect("GET /cached/long.html", "Accept-Encoding: gzip", 200, "Content-Encoding:[gzip]")
	expect("GET /cached/", "X-Docs: 1", 200, "<www/docs/index.html>")
	h := expect("HEAD /static/a.css", "", 200, "Content-Length:[9]")
	expect("GET /static/a.css", "If-None-Match: "+h.Get("Etag"), 304, "")
	expect("GET /static/a.css", "If-Modified-Since: "+h.Get("Last-Modified"), 304, "")
	sh("printf new >www/a.css; rm www/index.html")
	expect("GET /static/a.css", "If-None-Match: "+h.Get("Etag"), 200, "<new>")
	expect("GET /cached/", "", 200, "<www/index.html>")
}

func TestValidateNotesTheOtherWaysIntoAGuardedFolder(t *testing.T) {
	var notes config.Errors
	text := `listeners: { web: { bind: ":80" } }` + strings.ReplaceAll(routes, "DIR", "/srv")
	_, err := config.Parse([]byte(text), config.Options{Filters: filter.Check(), Notes: &notes})
	if err != nil || len(notes) != 2 || !strings.Contains(notes[0].Message, "/app/private") ||
		!strings.Contains(notes[1].Message, "/cached/private") {
		t.Errorf("error %v, notes %v", err, notes)
	}
}
