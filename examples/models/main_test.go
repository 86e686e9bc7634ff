package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/daemon/daemontest"
	"github.com/cirque-lb/lb/l7"
)

func TestTheModelSelectsThePool(t *testing.T) {
	serve := func(name string, status int) net.Addr {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			n, _ := io.Copy(io.Discard, r.Body)
			w.WriteHeader(status)
			fmt.Fprint(w, name, " ", n)
		}))
		t.Cleanup(s.Close)
		return s.Listener.Addr()
	}
	p := daemontest.StartFile(t, daemon.Program{Filters: map[string]l7.Builder{"models": models}}, fmt.Sprintf(`
routes: [{ filters: [models: { pools: { llama-70b: large, org/llama-8b: small }, max_body: 1MiB }], pool: list }]
pools:
  list: { backends: [%q] }
  small: { backends: [%q, %q], balance: maglev }
  large: { backends: [%q, %q], balance: round_robin }`,
		serve("list", 200), serve("small-a", 200), serve("small-b", 200), serve("full", 429), serve("large", 200)))
	post := func(body string) string {
		res, err := http.Post(p.URL+"/v1/completions", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		got, _ := io.ReadAll(res.Body)
		return fmt.Sprint(res.StatusCode, " ", string(got))
	}
	long := `{"prompt": "` + strings.Repeat("x", 500_000) + `", "model": "llama-70b"}`
	for body, want := range map[string]string{
		"":   "200 list 0",
		long: fmt.Sprint("200 large ", len(long)),
		`{"model": "org/llama-8b", "Model": "llama-70b"}`: "200 small",
		`{"model": "other"}`:                              "404 {",
		`{"model": 7}`:                                    "400 {",
		strings.Repeat(" ", 2<<20):                        "413",
	} {
		for range 2 { // one of them goes to the full server first
			if got := post(body); !strings.HasPrefix(got, want) {
				t.Errorf("%.40q: got %q, want %q", body, got, want)
			}
		}
	}
	seen := map[string]bool{}
	for user := 100; user < 164; user++ {
		body := fmt.Sprintf(`{"model": "org/llama-8b", "user": "%d"}`, user)
		first := post(body)
		seen[first] = true
		if post(body) != first {
			t.Errorf("user %d has changed the backend", user)
		}
	}
	if len(seen) != 2 {
		t.Errorf("the users got %v", seen)
	}
}
