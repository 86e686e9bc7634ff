package main

import (
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
)

func TestTheExitStatusShowsTheOutcomeOfAnEdit(t *testing.T) {
	fails := func(code string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusServiceUnavailable)
			json.NewEncoder(w).Encode(admin.Error{Code: code})
		}
	}
	var upgraded atomic.Bool
	upgrades := func(w http.ResponseWriter, r *http.Request) {
		if !upgraded.Swap(true) {
			fails(admin.CodeRestart)(w, r)
			return
		}
		w.Write([]byte("{}"))
	}
	for name, c := range map[string]struct {
		lbd  http.HandlerFunc
		want int
	}{
		"no quorum":            {fails(admin.CodeNoQuorum), 9},
		"the store is late":    {fails(admin.CodeUnknown), 4},
		"lbd dies meanwhile":   {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, 4},
		"lbd is upgraded":      {upgrades, 0},
		"lbd keeps restarting": {fails(admin.CodeRestart), 5},
		"other edits block it": {fails(admin.CodeBusy), 5},
		"lbd does not run":     {nil, 7},
	} {
		socket := filepath.Join(t.TempDir(), "s")
		if c.lbd != nil {
			l, err := net.Listen("unix", socket)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			go http.Serve(l, c.lbd)
		}
		var out strings.Builder
		if got := run(t.Context(), []string{"--addr", socket, "backend", "add", "app/10.0.0.1:80"}, nil, &out, &out); got != c.want {
			t.Errorf("%s: exit %d, want %d: %s", name, got, c.want, &out)
		}
	}
}
