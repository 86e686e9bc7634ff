package proxy

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestEachEditWorksOrNamesItsField(t *testing.T) {
	t.Parallel()
	upstream := func(read int64, edit func(*l7.Request)) l7.Filter {
		return l7.Filter{ReadBody: read, Upstream: func(_ *l7.Session, r *l7.Request) error { edit(r); return nil }}
	}
	response := func(edit func(*l7.Response)) l7.Filter {
		return l7.Filter{Response: func(_ *l7.Session, r *l7.Response) error { edit(r); return nil }}
	}
	doubles := func(length int64) l7.Filter {
		f := upstream(0, func(r *l7.Request) { r.Length = length })
		f.RequestBody = func(_ *l7.Session, p []byte, _ bool) ([]byte, error) { return slices.Concat(p, p), nil }
		return f
	}
	const size = 1 << 20 // long enough to be spliced
	backend := startBackend(t, func(w http.ResponseWriter, r *http.Request) {
		if n, err := io.Copy(io.Discard, r.Body); err == nil {
			fmt.Fprint(w, r.Host, " ", n, " ", r.ContentLength)
		}
	})
	for i, c := range []struct {
		f      l7.Filter
		status int
		want   string // in the body, or in the error of a 500
	}{
		{upstream(0, func(r *l7.Request) { r.Header.Set("Host", "origin.example") }), 200, "origin.example"},
		{upstream(0, func(r *l7.Request) { r.Scheme = "https" }), 500, "Request.Scheme"},
		{upstream(0, func(r *l7.Request) { r.Length = 2 }), 500, "Request.Length"},
		{upstream(size, func(r *l7.Request) { r.Length++ }), 500, "Request.Length"},
		{doubles(2 * size), 200, "2097152 2097152"},
		{doubles(2*size - 1), 500, "Request.Length"},
		{doubles(2*size + 1), 500, "Request.Length"},
		{upstream(size, func(r *l7.Request) { r.Body = []byte("new") }), 200, " 3 3"},
		{upstream(0, func(r *l7.Request) { r.Body = []byte("new") }), 500, "Request.Body"},
		{response(func(r *l7.Response) { r.Status, r.Body = 403, []byte("hidden") }), 403, "hidden"},
		{response(func(r *l7.Response) { r.Status = 204 }), 204, ""},
		{response(func(r *l7.Response) { r.Length = 2 }), 500, "Response.Length"},
	} {
		for _, c.f.Blocking = range []bool{false, true} {
			l := bodyLab(t, c.f, backend)
			client := l.dial()
			go fmt.Fprintf(client, "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%s", size, make([]byte, size))
			res, err := http.ReadResponse(client.r, nil)
			if err != nil {
				t.Fatalf("edit %d: %v", i, err)
			}
			got, _ := io.ReadAll(res.Body)
			if res.StatusCode == 500 {
				l.await(func() bool { return len(l.proxy.FailedRequests()) > 0 })
				got = []byte(l.proxy.FailedRequests()[0].Error)
			}
			if res.StatusCode != c.status || !strings.Contains(string(got), c.want) {
				t.Errorf("edit %d: got %d, %q; want %d, %q", i, res.StatusCode, got, c.status, c.want)
			}
		}
	}
}
