package otlp

import (
	"encoding/json"
	"encoding/pem"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

func prepare(t *testing.T, e *Exporter, settings string, files map[string][]byte) *Collector {
	t.Helper()
	cfg, err := config.Parse([]byte("node: { name: edge-1 }\ntrace: "+settings), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	c, err := e.Prepare(cfg, files, "1.2")
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func wantCounts(t *testing.T, e *Exporter, sent, dropped, failed float64) {
	t.Helper()
	if s := e.Samples(); s[0].Value != sent || s[1].Value != dropped || s[2].Value != failed {
		t.Errorf("got %v, want %v sent, %v dropped, %v failed", s, sent, dropped, failed)
	}
}

func TestCloseSendsTheQueueOverTLSWithTheHeaders(t *testing.T) {
	t.Parallel()
	server := httptest.NewTLSServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.URL.Path != "/v1/traces" || r.Header.Get("X-Key") != "k" || r.Header.Get("Content-Type") != "application/json" {
			t.Errorf("got %s with %v", r.URL, r.Header)
		}
		for _, want := range []string{`"spans":[{"name":"a"},{"name":"b"}]`, `"edge-1"`, `"a \"shop\""`} {
			if !json.Valid(body) || !strings.Contains(string(body), want) {
				t.Errorf("%s is not JSON with %s", body, want)
			}
		}
	}))
	defer server.Close()
	e := New(slog.New(slog.DiscardHandler))
	settings := `{ to: "` + server.URL + `", ca: ca.pem, service: 'a "shop"', headers: { x-key: k } }`
	files := map[string][]byte{"ca.pem": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})}
	c := prepare(t, e, settings, files)
	e.Use(c)
	if prepare(t, e, settings, files) != c || prepare(t, e, "http://other", files) == c {
		t.Error("the collector must stay exactly if its settings do")
	}
	e.Add([]byte(`{"name":"a"}`))
	e.Add([]byte(`{"name":"b"}`))
	go e.Run(t.Context())
	e.Close()
	wantCounts(t, e, 2, 0, 0)
}

// direct calls a handler without a network, so that tests can use a fake clock.
type direct http.HandlerFunc

func (d direct) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	d(w, r)
	return w.Result(), r.Context().Err()
}

func start(t *testing.T, collector direct) *Exporter {
	e := New(slog.New(slog.DiscardHandler))
	c := prepare(t, e, "http://collector", nil)
	c.transport = collector
	e.Use(c)
	go e.Run(t.Context())
	return e
}

func TestOnlyTemporaryFailuresAreRepeated(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		statuses []int
		body     string
		sent     float64
	}{
		{[]int{200}, `{"partialSuccess":{}}`, 3},
		{[]int{200}, `{"partialSuccess":{"rejectedSpans":"1"}}`, 2},
		{[]int{200}, `{"partialSuccess":{"rejectedSpans":7}}`, 0},
		{[]int{429, 502, 503, 504, 200}, "", 3},
		{slices.Repeat([]int{503}, maxAttempts), "", 0},
		{[]int{400}, "", 0},
		{[]int{307}, "", 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var requests int
			var last time.Time
			e := start(t, func(w http.ResponseWriter, _ *http.Request) {
				if time.Since(last) < 2*time.Minute {
					t.Errorf("%v: a request came before Retry-After", c.statuses)
				}
				requests, last = requests+1, time.Now()
				w.Header().Set("Retry-After", "120")
				w.WriteHeader(c.statuses[min(requests, len(c.statuses))-1])
				io.WriteString(w, c.body)
			})
			for range 3 {
				e.Add([]byte("{}"))
			}
			time.Sleep(time.Hour)
			wantCounts(t, e, c.sent, 0, 3-c.sent)
			e.Close()
			if requests != len(c.statuses) {
				t.Errorf("%v: %d requests", c.statuses, requests)
			}
		})
	}
}

func TestASilentCollectorCostsBoundedMemory(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		back := time.Now().Add(20 * time.Second)
		e := start(t, func(_ http.ResponseWriter, r *http.Request) {
			if time.Now().Before(back) {
				<-r.Context().Done()
			}
		})
		span := make([]byte, batchSize)
		for range 1 + maxBatches + 5 {
			e.Add(span)
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		wantCounts(t, e, 1+maxBatches, 5, 0)
	})
}
