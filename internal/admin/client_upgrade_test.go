package admin

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
)

func TestACommandIsRepeatedOnlyIfLbdSaysThatThisIsSafe(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]int32{CodeRestart: 2, CodeLate: 1, CodeUnknown: 1} {
		var requests atomic.Int32
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if requests.Add(1) == 1 {
				WriteError(w, &Error{Status: http.StatusServiceUnavailable, Code: code})
			}
		}))
		c := DialWith("lbd", func(context.Context) (net.Conn, error) { return net.Dial("tcp", server.Listener.Addr().String()) })
		err := c.SetBackendOverride(t.Context(), api.BackendOverride{}, api.ChangeOptions{})
		if requests.Load() != want || (err == nil) != (code == CodeRestart) {
			t.Errorf("%s: %d requests, and the error %v", code, requests.Load(), err)
		}
		server.Close()
	}
}
