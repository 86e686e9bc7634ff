package discover

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestAListIsFetchedFromAnHTTPServer(t *testing.T) {
	var serve atomic.Pointer[http.HandlerFunc]
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { (*serve.Load())(w, r) }))
	t.Cleanup(s.Close)
	text := func(status int, tag, body string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			if tag != "" {
				w.Header().Set("ETag", tag)
			}
			w.WriteHeader(status)
			io.WriteString(w, body)
		}
	}
	unchanged := func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("If-None-Match"); got != `"2"` {
			t.Errorf(`If-None-Match is %s, want "2"`, got)
		}
		w.WriteHeader(http.StatusNotModified)
	}
	l := Open(config.Discovery{HTTP: s.URL + "/shop.json"})
	for _, c := range []struct {
		name         string
		serve        http.HandlerFunc
		want, failed string
	}{
		{"a 304 without a list", text(304, "", ""), "", "304"},
		{"a JSON list", text(200, "", `["10.0.0.1:80", {"address": "10.0.0.2:80", "weight": 3}]`), "10.0.0.1:80*1 10.0.0.2:80*3", ""},
		{"a YAML list with a tag", text(200, `"2"`, "- 10.0.0.3:80\n"), "10.0.0.3:80*1", ""},
		{"an unchanged list", unchanged, "10.0.0.3:80*1", ""},
		{"an error", text(500, "", "[]"), "", "500 Internal Server Error"},
		{"an unchanged list after an error", unchanged, "10.0.0.3:80*1", ""},
		{"a page", text(200, "", "<html>"), "", "shop.json:1:1"},
		{"a wrong address", text(200, "", `["10.0.0.1"]`), "", "shop.json:1:2"},
		{"a long response", text(200, "", strings.Repeat(" ", maxFile+1)), "", "more than"},
		{"a response that ends early", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", "100")
			io.WriteString(w, `["10.0.0.1:80"]`)
		}, "", "unexpected EOF"},
		{"a redirect", func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v2" {
				io.WriteString(w, `["10.0.0.4:80"]`)
				return
			}
			http.Redirect(w, r, "/v2", http.StatusFound)
		}, "10.0.0.4:80*1", ""},
		{"no response", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "", "EOF"},
		{"no backends", text(200, "", "[]"), "", ""},
	} {
		serve.Store(&c.serve)
		answer, err := l.Find(t.Context())
		if err == nil {
			answer, err = answer.usable(true)
		}
		var got []string
		for _, b := range answer.Backends {
			got = append(got, fmt.Sprintf("%s*%d", b.Address, b.Weight))
		}
		if strings.Join(got, " ") != c.want || (err == nil) != (c.failed == "") || err != nil && !strings.Contains(err.Error(), c.failed) {
			t.Errorf("%s: got %v, error %v; want %s, error %q", c.name, got, err, c.want, c.failed)
		}
	}
}

func TestSkippedEntriesAreReportedUntilTheSourceCorrectsThem(t *testing.T) {
	s := New(Options{})
	defer s.Close()
	w := &watch{name: "list", remote: true}
	s.watches[w.name] = w
	for _, c := range []struct {
		list, found, reasons string
		skipped              int
	}{
		{`["10.0.0.1:80"]`, "10.0.0.1:80*1", "", 0},
		{`["10.0.0.1:80", "db:80"]`, "10.0.0.1:80*1", "list:1:17: LB1015 this address cannot be used", 1},
		{`["unix:/a", "10.0.0.2:80", "db:80"]`, "10.0.0.2:80*1", `backend "unix:/a": it is not an IP address`, 2},
		{`["10.0.0.2:80"]`, "10.0.0.2:80*1", "", 0},
	} {
		answer, err := parseList("list", []byte(c.list))
		s.learn(w, answer, err)
		state := s.Sources()[0]
		if textOf(w.last) != c.found || state.Skipped != c.skipped || !strings.HasPrefix(state.Reasons, c.reasons) || len(s.changed) == 0 {
			t.Fatalf("%s: found %s with %d notifications, state %+v", c.list, textOf(w.last), len(s.changed), state)
		}
		<-s.Changed()
	}
}
