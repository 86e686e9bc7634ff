package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// clients is the number of connections.
const clients = 8

// smallBytes is the size of the body in the row with new connections.
const smallBytes = 1 << 10

var body = make([]byte, 1<<20)

// browser has the header fields of a request of Chrome.
var browser = http.Header{
	"User-Agent":      {"Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36"},
	"Accept":          {"*/*"},
	"Accept-Encoding": {"gzip, deflate, br, zstd"},
	"Accept-Language": {"en-US,en;q=0.9"},
	"Cookie":          {"session=4f1c2a9be07d4c55a1f3e8d27b6c9a10; theme=dark; consent=1"},
	"Referer":         {"https://lab.example/videos/17"},
	"Sec-Fetch-Dest":  {"video"},
	"Sec-Fetch-Mode":  {"no-cors"},
	"Sec-Fetch-Site":  {"same-origin"},
}

// load is the traffic of a row through one proxy.
type load struct {
	row
	proxy    *proxy
	url      string
	clients  [clients]http.Client
	requests int64
	cpu      time.Duration
}

// connect opens the connections, each with a request that does not count.
func (r row) connect(p *proxy) (*load, error) {
	if p.name == "relay" {
		r.listener, r.http2 = onPlain, false
	}
	l := &load{row: r, proxy: p, url: "http://" + p.addrs[r.listener]}
	if r.listener == onTLS {
		l.url = "https://" + p.addrs[r.listener]
	}
	if r.once {
		return l, nil
	}
	var protocols http.Protocols
	protocols.SetHTTP1(!r.http2)
	protocols.SetHTTP2(r.http2)
	for i := range l.clients {
		l.clients[i] = http.Client{Timeout: time.Minute,
			Transport: &http.Transport{Protocols: &protocols, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
		if err := l.request(i); err != nil {
			return nil, err
		}
	}
	return l, nil
}

func (l *load) request(i int) error { return l.transfer(&l.clients[i], l.url) }

// round adds one round to the counts.
func (l *load) round() error {
	before := l.proxy.CPU()
	n, err := l.send()
	l.requests, l.cpu = l.requests+n, l.cpu+l.proxy.CPU()-before
	return err
}

// send returns the number of requests of one round. Go's client and server are too slow to keep a proxy busy with small ones.
func (l *load) send() (int64, error) {
	if !l.once {
		return rig.RepeatFor(clients, rounds.Length, l.request)
	}
	var fields []string
	for name := range browser {
		fields = append(fields, "-H", name+": "+browser.Get(name))
	}
	path := "/once/small" // the relay cannot remove a field on the way to the origin
	if l.proxy.name != "relay" {
		path, fields = "/assets/small", append(fields, "-H", "Connection: close")
	}
	n, err := rig.Generator{Core: 1}.Wrk(context.Background(), 64, l.url+path, rounds.Length, fields...)
	return int64(n), err
}

// startSmallOrigin starts nginx with the small body.
func startSmallOrigin() (*rig.Running, error) {
	origin := rig.Nginx("4096", `
  keepalive_requests 1000000000; sendfile on; tcp_nopush on; open_file_cache max=8; default_type text/html; expires 1h;
  server {
    listen 127.0.0.1:{port} backlog=4096;
    location /assets/ { alias {dir}/; add_header Vary Accept-Encoding; }
    location /once/ { alias {dir}/; add_header Connection close; }
  }`)
	running, err := origin.Start("127.0.0.1:1")
	if err != nil {
		return nil, err
	}
	if err := os.WriteFile(filepath.Join(running.Dir, "small"), body[:smallBytes], 0o644); err != nil {
		running.Stop()
		return nil, err
	}
	return running, nil
}

func (l *load) close() {
	for i := range l.clients {
		l.clients[i].CloseIdleConnections()
	}
}

// transfer downloads or uploads one body.
func (r row) transfer(c *http.Client, url string) error {
	method, sent, want := "GET", []byte(nil), len(body)
	if r.upload {
		method, sent, want = "POST", body, 0
	}
	req, err := http.NewRequest(method, url, bytes.NewReader(sent))
	if err != nil {
		return err
	}
	req.Header = browser
	res, err := c.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if n := discard(res.Body); n != want || res.StatusCode != http.StatusOK {
		return fmt.Errorf("status %d with %d bytes, want 200 with %d", res.StatusCode, n, want)
	}
	return nil
}

// serve is the origin.
func serve(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.Method == "GET":
		w.Header().Set("Content-Type", "video/mp4")
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		w.Write(body)
	case discard(r.Body) != len(body):
		w.WriteHeader(http.StatusBadRequest)
	}
}

var buffers = sync.Pool{New: func() any { return new([256 << 10]byte) }}

// discard counts the bytes of r. io.Discard reads 8 KiB at a time, which would make the receiver the bottleneck.
func discard(r io.Reader) (sum int) {
	b := buffers.Get().(*[256 << 10]byte)
	defer buffers.Put(b)
	for {
		n, err := r.Read(b[:])
		sum += n
		if err != nil {
			return sum
		}
	}
}
