package proxy

import (
	"fmt"
	"runtime"
	"testing"
)

func TestOpenConnectionsAreCountedByListener(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, "listeners: { web: { bind: \"127.0.0.1:1\" } }\nroutes: [{ respond: { status: 204 } }]\n")
	open := func() string {
		for _, s := range l.proxy.server.OpenSamples() {
			if s.Name == "lbd_connections" {
				return fmt.Sprintf("%s=%v", s.Labels[1], s.Value)
			}
		}
		return "none"
	}
	a, b := l.dial(), l.dial()
	a.get("/")
	b.get("/")
	if got := open(); got != "web=2" {
		t.Errorf("open are %s, want web=2", got)
	}
	a.Close()
	b.Close()
	for l.proxy.server.Connections.Load() > 0 { // the loop runs concurrently
		runtime.Gosched()
	}
	if got := open(); got != "web=0" {
		t.Errorf("open are %s, want web=0", got)
	}
}
