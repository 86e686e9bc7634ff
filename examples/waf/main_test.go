package main

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/daemon/daemontest"
	"github.com/cirque-lb/lb/l7"
)

func TestAttacksDoNotReachTheBackend(t *testing.T) {
	var reached atomic.Int64
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reached.Add(1)
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	}))
	defer backend.Close()
	p := daemontest.StartFile(t, daemon.Program{Filters: map[string]l7.Builder{"waf": waf}}, fmt.Sprintf(`
routes: [{ filters: [waf: { max_body: 4KiB, rules: 'SecRule ARGS:own "@streq 1" "id:1,phase:1,deny,status:418"' }], pool: app }]
pools: { app: { backends: [%q] } }`, backend.Listener.Addr()))
	const form, json = "application/x-www-form-urlencoded", "application/json"
	for _, test := range []struct {
		target, kind, body string
		want               int
	}{
		{"/search?q=shoes", form, "", 200},
		{"/order", json, `{"item": "red shoes"}`, 200},
		{"/order", form, "text=" + strings.Repeat("a", 4091), 200},
		{"/order", form, "text=" + strings.Repeat("a", 4092), 413},
		{"/search?q=%3Cscript%3Ealert(1)%3C/script%3E", form, "", 403},
		{"/login", form, "user=admin'+OR+1%3D1--", 403},
		{"/order", json, `{"note": "` + strings.Repeat("a", 4000) + `", "item": "1' UNION SELECT password FROM users--"}`, 403},
		{"/?own=1", form, "", 418},
	} {
		// the second is chunked
		for _, body := range []io.Reader{strings.NewReader(test.body), io.MultiReader(strings.NewReader(test.body))} {
			reached.Store(0)
			req, _ := http.NewRequest("POST", p.URL+test.target, body)
			req.Host = "shop.example"
			req.Header.Set("Content-Type", test.kind)
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			got, _ := io.ReadAll(res.Body)
			res.Body.Close()
			if passes := test.want == 200; res.StatusCode != test.want || passes != (reached.Load() == 1) ||
				passes && string(got) != test.body {
				t.Errorf("%s %.40q: got %d %.40q, want %d", test.target, test.body, res.StatusCode, got, test.want)
			}
		}
	}
}
