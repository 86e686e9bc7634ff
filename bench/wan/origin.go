package main

import (
	"crypto/rand"
	"fmt"
	"image"
	"image/png"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// A counter is an endless source of bytes, and a sink that counts them.
type counter struct{ atomic.Int64 }

func (c *counter) Read(p []byte) (int, error)  { return len(p), nil }
func (c *counter) Write(p []byte) (int, error) { c.Add(int64(len(p))); return len(p), nil }

type origin struct {
	uploaded counter
	reports  chan url.Values // receives the query that the page sends to /report
}

// The page has 30 pictures of 120 kB. A script then loads a second one, which shows the main picture with a high priority.
const (
	pageHead = `<!doctype html><link rel=icon href=data:,><script>function report(name) {
  const n = performance.getEntriesByType("navigation")[0]
  fetch("/report?protocol=" + n.nextHopProtocol + "&" + name + "=" + (performance.now() - n.connectStart))
}</script><link rel=stylesheet href=/a.css><body onload="report('all')"><div id=m style="height:3000px">shop</div>`
	firstScript  = `s = document.createElement("script"); s.fetchPriority = "high"; s.src = "/b.js"; document.body.append(s)`
	secondScript = `i = new Image; i.fetchPriority = "high"; i.onload = () => report("main"); i.src = "/p.png?main"; m.append(i)`
)

func startOrigin(at place, addr string) (*origin, error) {
	o, mux := &origin{reports: make(chan url.Values, 2)}, http.NewServeMux()
	file := func(path, kind, body string) {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", kind)
			w.Header().Set("Content-Length", strconv.Itoa(len(body)))
			io.WriteString(w, body)
		})
	}
	comment := func(n int) string { return "/*" + strings.Repeat("x", n) + "*/" }
	page, noise := pageHead, image.NewNRGBA(image.Rect(0, 0, 173, 173))
	for i := range 30 {
		page += fmt.Sprintf(`<img width=50 height=50 src=/p.png?%d>`, i)
	}
	var picture strings.Builder
	rand.Read(noise.Pix)
	png.Encode(&picture, noise)
	file("/page", "text/html", page+`<script src=/a.js></script>`)
	file("/p.png", "image/png", picture.String())
	file("/a.css", "text/css", comment(30_000))
	file("/a.js", "text/javascript", comment(80_000)+firstScript)
	file("/b.js", "text/javascript", comment(80_000)+secondScript)
	mux.HandleFunc("/report", func(_ http.ResponseWriter, r *http.Request) { o.reports <- r.URL.Query() })
	mux.HandleFunc("/sink", func(_ http.ResponseWriter, r *http.Request) { io.Copy(&o.uploaded, r.Body) })
	mux.HandleFunc("/stall/{n}", func(_ http.ResponseWriter, r *http.Request) {
		n, _ := strconv.ParseInt(r.PathValue("n"), 10, 64)
		io.CopyN(&o.uploaded, r.Body, n)
		time.Sleep(patience)
	})
	mux.HandleFunc("/bytes/{n}", func(w http.ResponseWriter, r *http.Request) {
		n, _ := strconv.ParseInt(r.PathValue("n"), 10, 64)
		w.Header().Set("Content-Length", r.PathValue("n"))
		io.CopyN(w, new(counter), n)
	})
	server := &http.Server{Handler: mux, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	return o, at(func() error {
		ln, err := net.Listen("tcp", addr)
		if err == nil {
			go server.Serve(ln)
		}
		return err
	})
}
