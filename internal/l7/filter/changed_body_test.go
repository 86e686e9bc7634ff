package filter

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

// upper is a filter that changes the bodies of texts, but no fields.
func upper(n config.Node) (l7.Filter, error) {
	return l7.Filter{Response: func(s *l7.Session, r *l7.Response) error {
		if !strings.HasPrefix(r.Header.Get("content-type"), "text/") {
			s.SkipBody()
		}
		return nil
	}, ResponseBody: func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return bytes.ToUpper(p), nil }}, n.Decode(&struct{}{})
}

// transportFor returns a transport for HTTP/2 or HTTP/1.1 without TLS.
func transportFor(http2 bool) *http.Transport {
	p := new(http.Protocols)
	p.SetHTTP1(!http2)
	p.SetUnencryptedHTTP2(http2)
	return &http.Transport{Protocols: p, DisableCompression: true}
}

// serveDocuments is a backend that supports ETags and ranges, and checksums on one path.
func serveDocuments(w http.ResponseWriter, r *http.Request) {
	h, text := w.Header(), strings.Repeat("hello world ", 1000)
	h.Set("Content-Type", "text/plain")
	h.Set("ETag", `"v1"`)
	h.Set("Accept-Ranges", "bytes")
	switch r.URL.Path {
	case "/nothing":
		w.WriteHeader(http.StatusNoContent)
	case "/empty":
		h.Set("Content-Length", "0")
	case "/image":
		h.Set("Content-Type", "image/png")
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(text))
	case "/typed-304":
		if r.Header.Get("If-None-Match") != "" {
			w.WriteHeader(http.StatusNotModified)
			return
		}
		io.WriteString(w, text)
	case "/checksum":
		h.Set("Content-MD5", "x")
		h.Set("Repr-Digest", "sha-256=:eA==:")
		fallthrough
	default:
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(text)) // sends a 304 without a Content-Type
	}
}

// bodyFields returns the values of the fields that describe the body.
func bodyFields(r *http.Response) string {
	var out []string
	for _, name := range []string{"ETag", "Content-Encoding", "Vary", "Accept-Ranges", "Content-Md5", "Repr-Digest"} {
		if v := r.Header.Get(name); v != "" {
			out = append(out, v)
		}
	}
	return strings.Join(out, " ")
}

func TestGetHeadAndNotModifiedAgreeOnAChangedBody(t *testing.T) {
	const plain, coded = `"v1" Accept-Encoding bytes`, `"v1~gzip" gzip Accept-Encoding`
	for _, c := range []struct {
		filter, path, accept string
		status               int
		get, notModified     string // bodyFields of the responses
	}{
		{"compress", "/text", "gzip", 200, coded, `"v1~gzip" Accept-Encoding`},
		{"compress", "/typed-304", "gzip", 200, coded, `"v1~gzip" Accept-Encoding`},
		{"compress", "/text", "", 200, plain, plain},
		{"compress", "/image", "gzip", 200, `"v1" bytes`, plain},
		{"compress", "/checksum", "gzip", 200, `"v1" bytes x sha-256=:eA==:`, `"v1" bytes x sha-256=:eA==:`},
		{"compress: { min: 0B }", "/nothing", "gzip", 204, `"v1" bytes`, ""},
		{"compress: { min: 0B }", "/empty", "gzip", 200, `"v1" bytes`, ""},
		{"compress, upper", "/text", "gzip", 200, "W/" + coded, `W/"v1~gzip" Accept-Encoding`},
		{"upper", "/text", "", 200, `W/"v1"`, `W/"v1"`},
		{"upper", "/checksum", "", 200, `W/"v1"`, `W/"v1"`},
		{"upper", "/image", "", 200, `"v1" bytes`, `"v1" bytes`},
	} {
		for _, backend := range []string{"http1", "http2"} {
			origin := httptest.NewUnstartedServer(http.HandlerFunc(serveDocuments))
			origin.Config.Protocols = transportFor(backend == "http2").Protocols
			origin.Start()
			t.Cleanup(origin.Close)
			p := proxytest.Start(t, withFilter("upper", upper),
				fmt.Sprintf("routes: [ { filters: [%s], pool: app } ]\npools: { app: { protocol: %s, backends: [%q] } }\n",
					c.filter, backend, strings.TrimPrefix(origin.URL, "http://")))
			for _, http2 := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s%s by %s, client http2=%v, accepts %q", c.filter, c.path, backend, http2, c.accept),
					func(t *testing.T) {
						client := transportFor(http2)
						defer client.CloseIdleConnections()
						send := func(method string, fields ...string) *http.Response {
							return request(t, client, method, p.URL+c.path, append(fields, "Accept-Encoding", c.accept)...)
						}
						got, head := send("GET"), send("HEAD")
						if got.StatusCode != c.status || bodyFields(got) != c.get {
							t.Errorf("GET: got %d %s, want %d %s", got.StatusCode, bodyFields(got), c.status, c.get)
						}
						if bodyFields(head) != c.get || head.ContentLength >= 0 && head.ContentLength != got.ContentLength {
							t.Errorf("HEAD: got %s, length %d; GET: %s, length %d",
								bodyFields(head), head.ContentLength, bodyFields(got), got.ContentLength)
						}
						if c.notModified == "" {
							return
						}
						if same := send("GET", "If-None-Match", got.Header.Get("ETag")); same.StatusCode != 304 ||
							bodyFields(same) != c.notModified {
							t.Errorf("If-None-Match %s: got %d %s, want 304 %s",
								got.Header.Get("ETag"), same.StatusCode, bodyFields(same), c.notModified)
						}
					})
			}
		}
	}
}

func TestPartialResponsesAreNotCompressed(t *testing.T) {
	p := proxytest.Start(t, All, through("compress: { min: 0B }", origin(t, serveDocuments)))
	r := request(t, transportFor(false), "GET", p.URL+"/text", "Accept-Encoding", "gzip", "Range", "bytes=0-4")
	if body, err := io.ReadAll(r.Body); r.StatusCode != 206 || string(body) != "hello" || bodyFields(r) != `"v1" Accept-Encoding bytes` {
		t.Errorf("got %d %q, %s (%v)", r.StatusCode, body, bodyFields(r), err)
	}
}

// request sends a request with fields whose value is not empty.
func request(t *testing.T, by http.RoundTripper, method, url string, fields ...string) *http.Response {
	t.Helper()
	req, err := http.NewRequest(cmp.Or(method, "GET"), url, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(fields); i += 2 {
		if fields[i+1] != "" {
			req.Header.Set(fields[i], fields[i+1])
		}
	}
	res, err := by.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { res.Body.Close() })
	return res
}
