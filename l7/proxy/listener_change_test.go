package proxy

import (
	"strings"
	"sync"
	"testing"

	"github.com/cirque-lb/lb/l7/internal/server"
)

const keptRequest = "GET / HTTP/1.1\r\nHost: a.example\r\n\r\n"

// reload commits a document, and waits until the loops have followed it.
func (l *lab) reload(document string) {
	l.t.Helper()
	l.configure(document)
	var followed sync.WaitGroup
	followed.Add(len(l.proxy.server.Threads))
	l.proxy.server.OnEachThread(func(*server.Thread) { followed.Done() })
	followed.Wait()
}

func TestAKeptConnectionSurvivesAListenerThatLosesItsRoutes(t *testing.T) {
	l := startLab(t, labOptions{}, `{ listeners: { web: { bind: "127.0.0.1:1" } }, routes: [respond: {}] }`)
	client := l.dial()
	client.send(keptRequest).response()
	l.reload(`{ listeners: { web: { bind: "127.0.0.1:1", protocol: tcp, pool: a } }, pools: { a: { backends: ["127.0.0.1:9"] } } }`)
	if got := client.send(keptRequest).response(); !strings.Contains(got.status, "404") {
		t.Errorf("got %q, want 404", got.status)
	}
}
