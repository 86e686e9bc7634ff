package main

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// slowness is the mean duration of slow responses.
const slowness = 150 * time.Millisecond

// newBackend returns a server for HTTP/1, and for HTTP/2 in clear text.
func newBackend() *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("/{route}/{manner}/{id}/{size}", serveExchange)
	mux.HandleFunc("/tunnel", serveTunnel)
	mux.HandleFunc("/healthz", func(http.ResponseWriter, *http.Request) {})
	server := &http.Server{Handler: mux, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	return server
}

// serveExchange verifies the upload of an exchange, and responds in its manner.
func serveExchange(w http.ResponseWriter, r *http.Request) {
	id, _ := strconv.ParseUint(r.PathValue("id"), 10, 64)
	size, _ := strconv.Atoi(r.PathValue("size"))
	upload, _ := strconv.Atoi(r.Header.Get("X-Upload"))
	if err := verify(r.Body, id+1, upload); errors.Is(err, rig.ErrWrong) {
		http.Error(w, "upload: "+err.Error(), http.StatusUnprocessableEntity)
		return
	} else if err != nil {
		panic(http.ErrAbortHandler)
	}
	body, manner := &rig.Pattern{ID: id, Size: size}, r.PathValue("manner")
	if manner == hints {
		w.Header().Set("Link", "</a>")
		w.WriteHeader(http.StatusEarlyHints)
	}
	w.Header().Set("X-Id", r.PathValue("id"))
	switch manner {
	case halves, trailer:
		io.CopyN(w, body, int64(size/2))
		w.(http.Flusher).Flush()
	default:
		w.Header().Set("Content-Length", r.PathValue("size"))
	}
	if manner == late || manner == halves {
		time.Sleep(around(slowness))
	}
	io.Copy(w, body)
	if manner == trailer {
		w.Header().Set(http.TrailerPrefix+"X-End", r.PathValue("id"))
	}
}

func serveTunnel(w http.ResponseWriter, _ *http.Request) {
	if c, _, err := w.(http.Hijacker).Hijack(); err == nil {
		io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"+
			"Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n") // for the key of all clients
		serveEcho(c)
	}
}

func serveEcho(c net.Conn) {
	defer c.Close()
	io.Copy(c, c)
}

// runFaulty is a backend that serves for some seconds, and resets its connections. Then it refuses,
// resets or ignores new ones for a while, and begins again. It returns if it cannot listen.
func runFaulty(address string, random *rand.Rand) error {
	for {
		ln, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		server := newBackend()
		server.ConnState = func(c net.Conn, _ http.ConnState) { c.(*net.TCPConn).SetLinger(0) }
		go server.Serve(ln)
		time.Sleep(time.Duration(500+random.IntN(5000)) * time.Millisecond)
		server.Close()

		if ln, err = net.Listen("tcp", address); err != nil {
			return err
		}
		switch random.IntN(3) {
		case 0:
			ln.Close()
		case 1:
			go rig.Accept(ln, func(c net.Conn) { c.(*net.TCPConn).SetLinger(0); c.Close() })
		}
		time.Sleep(time.Duration(100+random.IntN(2500)) * time.Millisecond)
		ln.Close()
	}
}
