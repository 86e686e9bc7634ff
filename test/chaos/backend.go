package main

import (
	"errors"
	"io"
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
	peer, _, _ := net.SplitHostPort(r.RemoteAddr)
	w.Header().Set("X-Peer", peer)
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
