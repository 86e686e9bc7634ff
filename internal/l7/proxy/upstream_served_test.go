package proxy

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
)

func TestAResponseWithAnExpectedStatusReplacesACheck(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, protocol, check string
		status                int
		proves                bool
	}{
		{"expected", "http2", "http: /", 204, true},
		{"an error", "http2", "http: /", 500, false},
		{"not found", "http2", "http: /", 404, false},
		{"expected though it is a 404", "http2", `http: /, expect: "404"`, 404, true},
		{"a check of connections", "http2", "tcp: true", 200, false},
		{"gRPC", "grpc", "http: /", 200, false},
	} {
		o := startH2Origin(t, 100, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(c.status) }))
		l := startLab(t, labOptions{}, strings.Replace(poolH2(c.protocol, o.addr), "app: {", "app: { check: { "+c.check+" },", 1))
		id := terms.BackendID{Pool: "app", Address: o.addr}
		if l.proxy.Served(id, patience) {
			t.Errorf("%s: it served before the first request", c.name)
		}
		l.dial().get("/")
		if got := l.proxy.Served(id, patience); got != c.proves {
			t.Errorf("%s: got %v, want %v", c.name, got, c.proves)
		}
		if l.proxy.Served(id, time.Nanosecond) {
			t.Errorf("%s: a response is newer than it can be", c.name)
		}
	}
}

func TestAResponseOverHTTP1ShowsThatABackendServes(t *testing.T) {
	t.Parallel()
	a := startNamedHTTP(t, "a", nil)
	l := startLab(t, labOptions{}, withPoolKeys("check: { http: / }", pool(a)))
	l.dial().get("/")
	if !l.proxy.Served(terms.BackendID{Pool: "app", Address: a}, patience) {
		t.Error("a check would take its full accept queue for a dead host")
	}
}
