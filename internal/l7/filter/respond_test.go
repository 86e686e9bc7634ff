package filter

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

func TestARouteRespondsWithAFile(t *testing.T) {
	const document = `
listeners: { web: { bind: "127.0.0.1:1", filters: [error_page: { file: sorry.html, status: 410 }] } }
routes:
  - { match: { path: /logo }, filters: [request_id], respond: { file: logo.PNG } }
  - { match: { path: /page }, filters: [compress], respond: { file: sorry.html } }
  - { match: { path: /gone }, respond: { status: 410, file: logo.PNG, headers: { content-type: image/x-own } } }`
	logo := bytes.Repeat([]byte{0x89, 0, '\r', 0xff}, 1<<18)
	files := map[string][]byte{"logo.PNG": logo, "sorry.html": bytes.Repeat([]byte("<p>Sorry"), 1000)}
	p := proxytest.StartWithFiles(t, All, files, document)
	tag := get(t, p.URL+"/logo").Header.Get("Etag")
	for _, c := range []struct{ method, path, condition, want string }{
		{"GET", "/logo", `"other"`, "200 image/png 1048576 true"},
		{"HEAD", "/logo", `"other"`, "200 image/png 1048576 false"},
		{"GET", "/logo", `"other", W/` + tag, "304 image/png  false"},
		{"HEAD", "/logo", tag, "304 image/png  false"},
		{"POST", "/logo", tag, "200 image/png 1048576 true"},
		{"GET", "/gone", "*", "410 image/x-own 1048576 true"},
	} {
		req, _ := http.NewRequest(c.method, p.URL+c.path, nil)
		req.Header.Set("If-None-Match", c.condition)
		res, err := raw.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprint(res.StatusCode, " ", res.Header.Get("Content-Type"), " ", res.Header.Get("Content-Length"),
			" ", text(t, res) == string(logo))
		res.Body.Close()
		if got != c.want {
			t.Errorf("%s %s with %s: got %s, want %s", c.method, c.path, c.condition, got, c.want)
		}
	}
	small := get(t, p.URL+"/page", "Accept-Encoding", "gzip").Header
	again := get(t, p.URL+"/page", "Accept-Encoding", "gzip", "If-None-Match", small.Get("Etag"))
	if small.Get("Content-Encoding") != "gzip" || again.StatusCode != 304 {
		t.Errorf("a compressed file has %v, and then %s", small, again.Status)
	}
	files["logo.PNG"] = []byte("new")
	p.Configure(document)
	if res := get(t, p.URL+"/logo", "If-None-Match", tag); text(t, res) != "new" {
		t.Errorf("after a change of the file: %s", res.Status)
	}
}

func TestAClientThatDoesNotReadGetsNoCopyOfAFile(t *testing.T) {
	var sent atomic.Int64
	count := func(config.Node) (l7.Filter, error) {
		return l7.Filter{
			ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { sent.Add(int64(len(p))); return p, nil },
		}, nil
	}
	file := make([]byte, 1<<20)
	rand.Read(file)
	p := proxytest.StartWithFiles(t, withFilter("count", count), map[string][]byte{"a.png": file},
		`routes: [{ match: { path: /a }, filters: [count], respond: { file: a.png } }]`)
	transport := &http.Transport{Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	res, err := (&http.Client{Transport: transport}).Get(p.URL + "/a")
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	get(t, p.URL+"/other") // the only thread has then handled the first request
	if n := sent.Load(); n > 256<<10 {
		t.Errorf("the proxy has queued %d bytes for a window of 64 KiB", n)
	}
	if text(t, res) != string(file) {
		t.Error("the body differs from the file")
	}
}

func TestTheFileOfAResponseIsSharedAndBounded(t *testing.T) {
	c, err := config.Parse([]byte("routes: [respond: { file: a.txt }]"), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if got := slices.Collect(c.SharedFiles(nil)); !slices.Equal(got, []string{"a.txt"}) {
		t.Errorf("the shared files are %q", got)
	}
	for size, want := range map[int]string{0: "<nil>", 1 << 20: "<nil>", 1<<20 + 1: "a.txt has 1048577 bytes"} {
		_, err := c.ReadFiles(config.FileOptions{Read: func(string) ([]byte, error) { return make([]byte, size), nil }})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%d bytes: got %v, want %s", size, err, want)
		}
	}
}

func TestATextWithPlaceholdersIsPlain(t *testing.T) {
	p := proxytest.Start(t, All, `routes: [{ match: { path: "~^/(.*)" }, respond: { text: "{client} {1} {query.a} costs $5\n" } }]`)
	got, h := sendWithoutRedirects(t, p, "/x?a=%3Cb%3E%1B")
	if got != "200 127.0.0.1 x <b>%1B costs $5\n" || h.Get("Content-Type") != "text/plain; charset=utf-8" ||
		h.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("got %q with %v", got, h)
	}
}

func TestAPlaceholderInABodyIsNoted(t *testing.T) {
	for body, want := range map[string]bool{`{client}`: true, `{"client":1}`: false} {
		var notes config.Errors
		_, err := config.Parse([]byte("routes: [respond: { body: '"+body+"' }]"), config.Options{Notes: &notes})
		if err != nil || strings.Contains(fmt.Sprint(notes), "write text in place of body") != want {
			t.Errorf("%s: got %v with the notes %v", body, err, notes)
		}
	}
}
