package daemon

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// show adds the read-only addresses and other settings to the site's file.
func (s *site) show(http, more string) {
	s.t.Helper()
	text, err := os.ReadFile(s.file())
	if err == nil {
		text = fmt.Appendf(text, "admin: { http: %q, read_only_socket: %s/run/ro.sock }\n%s", http, s.dir, more)
		err = os.WriteFile(s.file(), text, 0o644)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// read returns the response of an address. The stream of the dashboard does not end, so read stops
// after its second view: the first one may come from a cache.
func (s *site) read(network, address, path string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	c := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(
		ctx context.Context, _, _ string,
	) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, address)
	}}}
	r, err := http.NewRequestWithContext(ctx, "GET", "http://localhost"+path, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	res, err := c.Do(r)
	if err != nil {
		s.t.Errorf("GET %s at %s: %v", path, address, err)
		return ""
	}
	defer res.Body.Close()
	var text string
	for in := bufio.NewReader(res.Body); ; {
		last := strings.Count(text, "event: look\n") == 2
		line, err := in.ReadString('\n')
		text += line
		if last || err != nil {
			return text
		}
	}
}

// A secret stands wherever an operator may write one, in a file that is accepted and in
// one that is refused. No read-only surface shows it, nor does the log; the admin socket
// shows the refused line to the operator that asked.
func TestReadOnlySurfacesAndTheLogShowNoSecret(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const secret = "s3cr3t"
	s := newSite(t)
	page := fmt.Sprintf("127.0.0.1:%d", porttest.Free(t))
	s.configure(`  - { match: { header: { x-origin-token: s3cr3t-1 }, query: { key: s3cr3t-2 } }, pool: app, filters: [ headers: { request: { set: { authorization: "Bearer s3cr3t-3" } } } ] }`)
	s.show(page, "")
	text, _ := os.ReadFile(s.file())
	text = []byte(strings.Replace(string(text), "pools:\n  app: {",
		"pools:\n  app: { check: { http: \"/ready?token=s3cr3t-4\", body: s3cr3t-5 },", 1))
	if err := os.WriteFile(s.file(), text, 0o644); err != nil {
		t.Fatal(err)
	}
	c := s.start()
	socket := filepath.Join(s.dir, "run", "ro.sock")
	surfaces := func(when string) (all string) {
		t.Helper()
		for _, at := range [][3]string{{"tcp", page, "/metrics"}, {"tcp", page, "/dashboard/stream"},
			{"unix", socket, "/v1/status"}, {"unix", socket, "/v1/routes"},
			{"unix", socket, "/v1/events"}, {"unix", socket, "/v1/pools"}, {"unix", socket, "/v1/backends"},
			{"unix", socket, "/v1/config/history"}} {
			got := s.read(at[0], at[1], at[2])
			if i := strings.Index(got, secret); i >= 0 {
				t.Errorf("%s, %s shows %q", when, at[2], got[max(0, i-80):min(len(got), i+20)])
			}
			all += got
		}
		return all
	}
	if got := surfaces("while it runs"); !strings.Contains(got, "header x-origin-token, query key\"") {
		t.Error("the names of what the route matches by are gone")
	}
	for i, change := range [][2]string{
		{"pool: app,", "pol: app,"},                                 // another key on the line with the secret
		{"- pool: app\n", "- pool: s3cr3t-6\n"},                     // a name that does not exist
		{"web: {", "web: { idle_timeout: s3cr3t-7,"},                // a value of another kind
		{"headers: { request:", "headers: { s3cr3t-8: 1, request:"}, // a filter's own error
	} {
		if err := os.WriteFile(s.file(), []byte(strings.Replace(string(text), change[0], change[1], 1)), 0o644); err != nil {
			t.Fatal(err)
		}
		if i%2 == 0 {
			c.Process.Signal(syscall.SIGHUP)
		} else if err := s.order("POST", "/v1/config/reload", ""); err == nil || !strings.Contains(err.Error(), secret) {
			t.Errorf("the admin socket answers %v, want the line", err)
		}
		s.until("it is refused", func() bool { return strings.Count(s.out.String(), "config.rejected") == i+1 })
		if got := surfaces("after " + change[1]); !strings.Contains(got, s.file()+":") || !strings.Contains(got, "LB1") {
			t.Errorf("%s: no place and code are shown", change[1])
		}
	}
	if at := strings.Index(s.out.String(), secret); at >= 0 {
		t.Errorf("the log has %q", s.out.String()[max(0, at-200):at+10])
	}
}

func TestNoViewPrintsTheValueOfACondition(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.configure(`  - { match: { path: /a, header: { x-cdn: s3cr3t-1 } }, pool: app }
  - match: { not: { cookie: { pass: s3cr3t-2 } } }
    filters: [{ access: { allow: [127.0.0.0/8] }, unless: [{ path: =/ping }, { header: { x-pass: s3cr3t-3 } }, { query: { pass: s3cr3t-4 } }] }]
    pool: app`)
	s.show(fmt.Sprint("127.0.0.1:", porttest.Free(t)), "")
	s.start()
	for _, name := range []string{"lbd.sock", "ro.sock"} {
		socket := filepath.Join(s.dir, "run", name)
		e, err := admin.Dial(socket).Explain(t.Context(), admin.ExplainRequest{URL: fmt.Sprintf("http://a:%d/ping", s.port)})
		got := fmt.Sprint(e, err, s.read("unix", socket, "/v1/status"), s.read("unix", socket, "/v1/events"))
		if strings.Contains(got, "s3cr3t") || !strings.Contains(got, "or header x-pass;") {
			t.Errorf("%s shows %s", name, got)
		}
	}
}
