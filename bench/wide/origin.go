package main

import (
	"bufio"
	"cmp"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// An origin is the backends of one row. It writes HTTP/1 itself, so that it can send many chunks in one write.
type origin struct {
	site         *site
	backends     []string
	other        string       // takes subrequests, copies and traces
	sideRequests atomic.Int64 // to other
	listeners    []io.Closer
}

// startOrigin returns an origin that the caller closes, also after an error.
func startOrigin(site *site, r row) (o *origin, err error) {
	o = &origin{site: site}
	o.other, err = o.listen("127.0.0.1", func(c net.Conn) { o.serve(c, &o.sideRequests) })
	if err != nil {
		return o, err
	}
	switch {
	case r.refusing:
		o.backends = []string{rig.FreeAddr()}
		return o, nil
	case r.client == grpc:
		server, err := rig.GRPCOrigin(http.HandlerFunc(echoMessages))
		if err == nil {
			o.backends, o.listeners = []string{server.Addr}, append(o.listeners, server)
		}
		return o, err
	}
	secure := &tls.Config{Certificates: []tls.Certificate{site.certificate}}
	for i := range max(1, r.backends) {
		addr, err := o.listen(fmt.Sprintf("127.1.%d.%d", i/250, i%250+1), func(c net.Conn) {
			if r.backendTLS {
				c = tls.Server(c, secure)
			}
			if r.client == echoes {
				echoBytes(c)
			} else {
				o.serve(c, new(atomic.Int64))
			}
		})
		if err != nil {
			return o, err
		}
		o.backends = append(o.backends, addr)
	}
	return o, nil
}

func (o *origin) listen(ip string, serve func(net.Conn)) (string, error) {
	ln, err := net.Listen("tcp", ip+":0")
	if err != nil {
		return "", err
	}
	o.listeners = append(o.listeners, ln)
	go rig.Accept(ln, func(c net.Conn) {
		go func() {
			defer c.Close()
			serve(c)
		}()
	})
	return ln.Addr().String(), nil
}

func (o *origin) close() {
	for _, ln := range o.listeners {
		ln.Close()
	}
}

var event = "data: " + strings.Repeat("token ", 15) + "\n\n"

func (o *origin) serve(c net.Conn, requests *atomic.Int64) {
	reader := bufio.NewReaderSize(c, 16<<10)
	var out []byte
	for {
		request, err := http.ReadRequest(reader)
		if err != nil {
			return
		}
		if _, err := io.Copy(io.Discard, request.Body); err != nil {
			return
		}
		requests.Add(1)
		switch {
		case request.Header.Get("Upgrade") != "":
			io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"+
				"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n")
			echoBytes(c)
			return
		case request.URL.Path == "/events":
			_, err := io.WriteString(c, "HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n")
			for ; err == nil; time.Sleep(20 * time.Millisecond) {
				_, err = fmt.Fprintf(c, "%x\r\n%s\r\n", len(event), event)
			}
			return
		}
		out = o.respond(out[:0], request)
		if _, err := c.Write(out); err != nil || request.Close {
			return
		}
	}
}

// respond appends the response that the query selects:
//
//	body, variant  name the body
//	chunks         is the size of its chunks
//	status
//	max-age, vary  make it cacheable
//	need           names a header field; without it, the status is 500
func (o *origin) respond(out []byte, request *http.Request) []byte {
	query := request.URL.Query()
	status, kind, body := cmp.Or(query.Get("status"), "200"), "text/html; charset=utf-8", []byte(nil)
	if all := o.site.bodies[query.Get("body")]; all != nil {
		variant, _ := strconv.Atoi(query.Get("variant"))
		body = all[variant%len(all)]
	}
	if query.Get("body") == "json" {
		kind = "application/json"
	}
	if request.Header.Get("If-None-Match") == `"e1"` {
		status = "304"
	}
	if query.Has("need") && request.Header.Get(query.Get("need")) == "" {
		status = "500"
	}
	out = fmt.Appendf(out, "HTTP/1.1 %s OK\r\nServer: app\r\nDate: %s\r\nContent-Type: %s\r\nX-Powered-By: app\r\nX-User: alice\r\n",
		status, time.Now().UTC().Format(http.TimeFormat), kind)
	if query.Has("max-age") {
		out = fmt.Appendf(out, "Cache-Control: public, max-age=%s\r\nETag: \"e1\"\r\n", query.Get("max-age"))
	}
	if query.Has("vary") {
		out = append(out, "Vary: Accept-Encoding\r\n"...)
	}
	size, _ := strconv.Atoi(query.Get("chunks"))
	switch {
	case status == "304":
		return append(out, "\r\n"...)
	case size == 0:
		return fmt.Appendf(out, "Content-Length: %d\r\n\r\n%s", len(body), body)
	}
	out = append(out, "Transfer-Encoding: chunked\r\n\r\n"...)
	for chunk := range slices.Chunk(body, size) {
		out = fmt.Appendf(out, "%x\r\n%s\r\n", len(chunk), chunk)
	}
	return append(out, "0\r\n\r\n"...)
}

// echoBytes hides the type of c, because a splice would return each message in other pieces than a server does.
func echoBytes(c net.Conn) { io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c}) }

func echoMessages(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/grpc")
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	const prefix = 5 // a flag and the length
	for message := make([]byte, 1<<17); ; w.(http.Flusher).Flush() {
		if _, err := io.ReadFull(r.Body, message[:prefix]); err != nil {
			return
		}
		n, _ := io.ReadFull(r.Body, message[prefix:prefix+binary.BigEndian.Uint32(message[1:])])
		w.Write(message[:prefix+n])
	}
}
