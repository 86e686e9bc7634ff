package main

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// clients is the number of connections, each with one request at a time.
const clients = 8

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

// once returns the µs of CPU time that p needs per MiB, on connections that have carried a request before.
func (r row) once(p *proxy) (float64, error) {
	var protocols http.Protocols
	protocols.SetHTTP1(!r.http2)
	protocols.SetHTTP2(r.http2)
	var all [clients]http.Client
	for i := range all {
		all[i] = http.Client{Timeout: time.Minute,
			Transport: &http.Transport{Protocols: &protocols, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
		defer all[i].CloseIdleConnections()
	}
	url := "http://" + p.addrs[r.listener]
	if r.listener == onTLS {
		url = "https://" + p.addrs[r.listener]
	}
	for i := range all {
		if err := r.transfer(&all[i], url); err != nil {
			return 0, err
		}
	}
	before := p.CPU()
	n, err := rig.RepeatFor(clients, *length, func(i int) error { return r.transfer(&all[i], url) })
	return float64((p.CPU() - before).Microseconds()) / float64(n), err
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
		if sum += n; err != nil {
			return sum
		}
	}
}
