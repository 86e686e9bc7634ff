package discover

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestRemoteSourcesAreLimitedToIPAddressesAndInSize(t *testing.T) {
	for body, want := range map[string]string{
		`["unix:/run/a.sock"]`: "not an IP address", strings.Repeat("- - a\n", maxListValues/2+1): "values",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, body) }))
		s, d := New(Options{}), config.Discovery{HTTP: server.URL}
		s.Recall(map[string][]config.Backend{d.String(): {{Address: "unix:/run/b.sock"}}})
		s.Await(t.Context(), []config.Discovery{d})
		state := s.Sources()[0]
		if got := fmt.Sprint(state.Err, state.Reasons); !strings.Contains(got, want) || len(s.Found(d)) > 0 {
			t.Errorf("found %v, error %v, want %q", s.Found(d), got, want)
		}
		s.Close()
		server.Close()
	}
}

func TestAListWithTheMostBackendsIsWithinTheBounds(t *testing.T) {
	entries := make([]string, config.MaxBackends)
	for i := range entries {
		entries[i] = fmt.Sprintf(`{"address": "[2001:db8:1:2:3:4:5:%x]:80", "weight": 2, "backup": false}`, i)
	}
	if found, err := parseList("list", []byte("["+strings.Join(entries, ",\n")+"]")); len(found.Backends) != len(entries) {
		t.Errorf("found %d backends: %v", len(found.Backends), err)
	}
}
