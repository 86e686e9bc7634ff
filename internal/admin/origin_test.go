package admin

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
)

func TestPagesOfOtherSitesReadNothingAtAdminHTTP(t *testing.T) {
	loopback, loopback6, lan := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9900}, &net.TCPAddr{IP: net.IPv6loopback,
		Port: 9900}, &net.TCPAddr{IP: net.IPv4(10, 0, 0, 5), Port: 9900}
	hostname, _ := os.Hostname()
	for _, c := range []struct {
		bind   net.Addr
		host   string
		header map[string]string
		want   int
	}{
		{loopback, "127.0.0.1:9900", nil, 200},
		{loopback, "localhost:9900", nil, 200},
		{loopback, "LOCALHOST", nil, 200},
		{loopback, "localhost.:9900", nil, 200},
		{loopback, "[::1]:9900", nil, 200},
		{loopback, "[::1]", nil, 200},
		{loopback, "10.0.0.5", nil, 200}, // a tunnel's or a container's address
		{loopback, "", nil, 200},         // HTTP/1.0
		{loopback, "evil.example", nil, 421},
		{loopback, "evil.example:9900", nil, 421},
		{loopback, "127.0.0.1.evil.example", nil, 421},
		{loopback, "localhost.evil.example", nil, 421},
		{loopback, "127.0.0.1@evil.example", nil, 421},
		{loopback, "2130706433", nil, 421},
		{loopback6, "evil.example", nil, 421},
		{lan, "lb.example:9900", nil, 200},
		{lan, "LB.example.", nil, 200},
		{lan, hostname + ":9900", nil, 200},
		{lan, "evil.example:9900", nil, 421},
		{lan, "lb.example.evil.example", nil, 421},
		{lan, "10.0.0.5:9900", nil, 200},
		{loopback, "localhost:9900", map[string]string{"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "cors"}, 403},
		{loopback, "localhost:9900", map[string]string{"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors"}, 403},
		// another port of localhost
		{loopback, "localhost:9900", map[string]string{"Sec-Fetch-Site": "same-site", "Sec-Fetch-Mode": "cors"}, 403},
		{loopback, "localhost:9900", map[string]string{"Sec-Fetch-Site": "same-origin", "Sec-Fetch-Mode": "cors"}, 200},
		{loopback, "localhost:9900", map[string]string{"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}, 200},
		{lan, "lb.example:9900", map[string]string{"Origin": "http://evil.example"}, 403},
		{lan, "lb.example:9900", map[string]string{"Origin": "null"}, 403},
		{lan, "lb.example:9900", map[string]string{"Origin": "http://lb.example:9900"}, 200},
	} {
		r := httptest.NewRequest("GET", "/dashboard/stream", nil)
		r.Host = c.host
		for name, value := range c.header {
			r.Header.Set(name, value)
		}
		w := httptest.NewRecorder()
		rejectOtherSites(c.bind, []string{"lb.example"}, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})).ServeHTTP(w, r)
		if w.Code != c.want {
			t.Errorf("%v at %v with %v: %d, want %d", c.host, c.bind, c.header, w.Code, c.want)
		}
	}
}

func TestMonitoringWorksUnderAnyName(t *testing.T) {
	h := rejectOtherSites(&net.TCPAddr{IP: net.IPv4(10, 0, 0, 5)}, nil, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for path, want := range map[string]int{"/metrics": 200, "/healthz": 200, "/readyz": 200, "/": 421, "/metrics/../dashboard/stream": 421} {
		w := httptest.NewRecorder()
		if h.ServeHTTP(w, httptest.NewRequest("GET", "http://edge-1.internal"+path, nil)); w.Code != want {
			t.Errorf("%s: %d, want %d", path, w.Code, want)
		}
	}
}
