package proxy

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/cache"
)

func TestStoredResponsesAreServedByHTTP2(t *testing.T) {
	t.Parallel()
	body := pattern(1 << 20)
	o, asked := numbered(t, "Cache-Control: max-age=60\r\nETag: \"1\"\r\n", body)
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	c := l.h2c()
	for range 3 {
		if res, got := l.do(c, "GET", "/", nil); res.StatusCode != 200 || got != body {
			t.Errorf("got %d %s", res.StatusCode, shorten(got))
		}
	}
	if res, got := l.do(c, "GET", "/", nil, "Range", "bytes=1000000-1000003"); res.StatusCode != 206 || got != body[1000000:1000004] {
		t.Errorf("got %d %q", res.StatusCode, got)
	}
	if res, _ := l.do(c, "HEAD", "/", nil); res.ContentLength != int64(len(body)) {
		t.Errorf("HEAD: Content-Length is %d", res.ContentLength)
	}
	if asked.Load() != 1 {
		t.Errorf("the backend got %d requests, want 1", asked.Load())
	}
}

// A refresh that no client waits for has a line of its own.
func TestARefreshIsLoggedWithoutAClient(t *testing.T) {
	t.Parallel()
	o, _ := numbered(t, "Age: 100\r\nCache-Control: max-age=50, stale-while-revalidate=600\r\n", "hello")
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	l := cached(t, labOptions{access: w}, []string{"cache"}, o.addr)
	c := l.dial()
	c.get("/")
	c.get("/")
	lines := bufio.NewScanner(r)
	results := map[string]string{}
	for len(results) < 3 && lines.Scan() {
		var line struct{ Client, Cache, Backend string }
		if err := json.Unmarshal(lines.Bytes(), &line); err != nil {
			t.Fatal(err)
		}
		results[line.Cache] = fmt.Sprint(line.Client != "", " ", line.Backend == o.addr)
	}
	if want := "map[miss:true true refreshed:false true stale:true false]"; fmt.Sprint(results) != want {
		t.Errorf("got %v, want %s", results, want)
	}
}

// Two proxies stand for two worker processes. The second one learns of the progress of a fetch
// by looking at the shared memory.
func TestOneFetchServesTheClientsOfAllWorkers(t *testing.T) {
	t.Parallel()
	document, err := config.Parse([]byte("cache: { memory: 64MiB }\n"+pool("127.0.0.1:1")), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	memory, err := cache.OpenMemory(document, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer memory.Close()
	o := startStepped(t)
	var clients []*peer
	for range 2 {
		l := cached(t, labOptions{cache: memory}, []string{"cache"}, o.addr)
		for range 3 {
			clients = append(clients, l.dial().send(asking))
		}
		if len(clients) == 3 {
			<-o.requests
		} else {
			l.waiting(3)
		}
	}
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 6\r\n\r\nabc"
	for i, c := range clients {
		c.head()
		if c.body(3) != "abc" {
			t.Fatalf("client %d got no body", i)
		}
	}
	o.say <- "end"
	for i, c := range clients {
		if got := c.body(3); got != "end" {
			t.Errorf("client %d got %q", i, got)
		}
	}
	if n := len(o.requests); n != 0 {
		t.Errorf("%d more requests", n)
	}
}
