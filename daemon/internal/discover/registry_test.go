package discover

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

// fakeRegistry is an HTTP server with responses from the test. Each request takes the next response
// with a matching method and URI, and waits until the test adds one.
type fakeRegistry struct {
	*httptest.Server
	t         *testing.T
	responses chan response
}

// response is the response to one request.
type response struct {
	request string // method and URI; "": any
	token   string // Authorization header; "": any
	status  int    // 0: 200
	header  string // "Name: value"
	body    string
	more    chan string // parts that follow body; nil: none
}

func newFakeRegistry(t *testing.T) *fakeRegistry {
	r := &fakeRegistry{t: t, responses: make(chan response, 100)}
	r.Server = httptest.NewServer(r)
	t.Cleanup(r.Close)
	return r
}

func (r *fakeRegistry) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	if got := req.UserAgent(); got != "lbd" {
		r.t.Errorf("the User-Agent is %q", got)
	}
	if req.URL.Path == "/_ping" {
		w.Header().Set("Api-Version", "1.51")
		return
	}
	var next response
	select {
	case next = <-r.responses:
	case <-req.Context().Done():
		return
	}
	if got := req.Method + " " + req.RequestURI; next.request != "" && got != next.request {
		r.t.Errorf("the request is\n%s, want\n%s", got, next.request)
	}
	if got := req.Header.Get("Authorization"); next.token != "" && got != next.token {
		r.t.Errorf("the token is %q, want %q", got, next.token)
	}
	if name, value, ok := strings.Cut(next.header, ": "); ok {
		w.Header().Set(name, value)
	}
	w.WriteHeader(max(next.status, http.StatusOK))
	io.WriteString(w, next.body)
	if next.more == nil {
		return
	}
	http.NewResponseController(w).Flush()
	for {
		select {
		case part, ok := <-next.more:
			if !ok {
				return
			}
			io.WriteString(w, part)
			http.NewResponseController(w).Flush()
		case <-req.Context().Done():
			return
		}
	}
}

// textOf lists backends with their weights; a backup ends in "backup".
func textOf(found []config.Backend) string {
	var all []string
	for _, b := range tidy(found) {
		text := fmt.Sprintf("%s*%d", b.Address, b.Weight)
		if b.Backup {
			text += " backup"
		}
		all = append(all, text)
	}
	return strings.Join(all, ", ")
}

func writeFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestAnotherServerOfARegistryIsUsedWhenOneFails(t *testing.T) {
	a, b := newFakeRegistry(t), newFakeRegistry(t)
	s := Open(config.Discovery{Consul: &config.ConsulService{Service: "web"}, URL: []string{a.URL, b.URL + "/"}})
	a.responses <- response{status: 500, body: "No cluster leader\n"}
	if _, err := s.Find(t.Context()); err == nil ||
		!strings.HasSuffix(err.Error(), "responded 500 Internal Server Error: No cluster leader") {
		t.Errorf("the error is %v", err)
	}
	for range 2 {
		b.responses <- response{body: "[]"}
		if _, err := s.Find(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if want := []string{b.URL, a.URL}; !slices.Equal(s.(*consul).api.urls, want) {
		t.Errorf("the servers are %v, want %v", s.(*consul).api.urls, want)
	}
}
