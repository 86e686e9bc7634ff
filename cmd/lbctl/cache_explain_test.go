package main

import (
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
)

func TestCacheShowDoesNotCallAnUnknownKeyEmpty(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(api.CacheExplanation{Result: "unknown", Verdict: "a filter picks"})
	}))
	var out strings.Builder
	status := run(t.Context(), []string{"--addr", socket, "cache", "show", "http://a/"}, nil, &out, &out)
	if status != 1 || !strings.Contains(out.String(), "a filter picks") || strings.Contains(out.String(), "no response is stored") {
		t.Errorf("exit %d: %s", status, &out)
	}
}
