package programs_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/programtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

func testGateway(t *testing.T, site *programtest.Site) {
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body struct{ Model, Prompt string }
		if json.NewDecoder(r.Body).Decode(&body) != nil || r.Header.Get("Authorization") != "Bearer good" {
			w.WriteHeader(http.StatusTooManyRequests)
			return
		}
		for _, piece := range []string{`data: {"del`, fmt.Sprintf(`ta": "%s %d"}`, body.Model, len(body.Prompt))} {
			io.WriteString(w, piece)
			w.(http.Flusher).Flush()
		}
	}))
	defer provider.Close()
	p := start(t, site, "gateway", fmt.Sprintf(`MODELS={"large": [{"Address": "127.0.0.1:1"},
		{"Address": %[1]q, "Key": "spent", "Model": "a-large"}, {"Address": %[1]q, "Key": "good", "Model": "b-larger"}]}`,
		provider.Listener.Addr()))
	c := newClient(p, nil)
	var answered atomic.Int64
	ask := func(size int) error {
		res, err := c.Post("http://a/", "", strings.NewReader(`{"prompt": "`+strings.Repeat("x", size)+`", "model": "large"}`))
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if got, _ := io.ReadAll(res.Body); string(got) != fmt.Sprintf(`data: {"delta": "b-larger %d"}`, size) {
			return fmt.Errorf("got %s, %q", res.Status, got)
		}
		answered.Add(1)
		return nil
	}
	must(t, ask(7<<20))
	upgradeUnderLoad(t, p, ask)
	must(t, rig.Until(t.Context(), time.Minute, func() error {
		want := fmt.Sprintf("gateway_tokens_total{model=\"b-larger\"} %d\n", answered.Load())
		if page, err := p.Metrics(); !strings.Contains(string(page), want) {
			return fmt.Errorf("the metrics lack %s (%v)", want, err)
		}
		return nil
	}))
}
