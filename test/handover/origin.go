package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"path"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// ServeHTTP is the origin of HTTP/1.
func (e *experiment) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := e.holders[path.Base(r.URL.Path)]
	if h == nil {
		http.NotFound(w, r)
		return
	}
	h.arrived(r.RemoteAddr, r.Header.Get("X-Client-Port"))
	if h.route != "filtered" {
		w.Header().Set("Access-Control-Allow-Origin", "*")
	}
	switch h.verb {
	case verbRequests:
		h.checkIdentity(r.Header.Get("X-Identity"), "https")
		body, _ := io.ReadAll(r.Body)
		time.Sleep(rand.N(20 * time.Millisecond)) // so that a busy client has a request in progress at most times
		w.Write(body)
	case verbWebSocket:
		websocket.Server{Handler: func(c *websocket.Conn) { io.Copy(c, c) }}.ServeHTTP(w, r)
	case verbDownload:
		h.serveDownload(w)
	case verbUpload:
		h.serveUpload(w, r.Body)
	case verbPoll:
		select {
		case <-e.ending:
			h.send(w, h.message(0))
		case <-r.Context().Done():
		}
	}
}

// arrived records a request or a connection. port is empty if the route does not report it.
func (h *holder) arrived(from, port string) {
	h.observe(func(o *observations) {
		if o.exchanges > 0 && !h.reconnects && (port != o.port || h.verb != verbRequests) {
			o.reconnects++
		}
		if h.verb == verbRequests && port == "" {
			o.wrong = errors.New("the proxy does not report the client's port")
		}
		o.exchanges++
		o.from, o.port = from, port
	})
}

// checkIdentity requires the server name and the subject of the client in a report of the proxy.
func (h *holder) checkIdentity(report string, wanted ...string) {
	if h.identified {
		wanted = append(wanted, clientName, serverName)
	}
	for _, want := range wanted {
		if !strings.Contains(report, want) {
			h.observe(func(o *observations) {
				o.wrong = fmt.Errorf("the origin received the identity %q, without %q", report, want)
			})
		}
	}
}

func (h *holder) send(w io.Writer, b []byte) error {
	h.observe(func(o *observations) { o.out += int64(len(b)) })
	_, err := w.Write(b)
	return err
}

// serveDownload sends events until the last upgrade is over, and then the rest of the announced length.
func (h *holder) serveDownload(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/event-stream")
	least := 0
	if h.sized {
		least = (h.e.upgrades + 10) * int(10*time.Second/h.interval)
		size := 0
		for n := range least {
			size += len(h.event(n))
		}
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Content-Length", strconv.Itoa(size))
	}
	for n := 0; n < least || !h.sized && !h.e.hasEnded(); n++ {
		if h.send(w, h.event(n)) != nil || http.NewResponseController(w).Flush() != nil {
			return
		}
		if !h.slowReader {
			h.e.pause(h.interval)
		}
	}
}

func (h *holder) serveUpload(w http.ResponseWriter, body io.Reader) {
	for n := 0; ; n++ {
		err := h.expect(body, h.message(n))
		if errors.Is(err, io.EOF) {
			h.send(w, fmt.Appendln(nil, h.observed().in))
			return
		}
		if err != nil {
			h.fail(fmt.Errorf("at the origin: %w", err))
			return
		}
		h.observe(func(o *observations) { o.in += int64(len(h.message(n))) })
	}
}

// serveGRPC returns each message of a call.
func (e *experiment) serveGRPC(_ any, s grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(s)
	h := e.holders[path.Base(method)]
	if h == nil {
		return fmt.Errorf("no client has the method %s", method)
	}
	from, _ := peer.FromContext(s.Context())
	h.arrived(from.Addr.String(), strings.Join(metadata.ValueFromIncomingContext(s.Context(), "x-client-port"), ""))
	for {
		var message []byte
		if err := s.RecvMsg(&message); err != nil {
			return withoutEOF(err)
		}
		const prefix = 5 // bytes of a flag and the length
		h.observe(func(o *observations) { o.in += int64(prefix + len(message)); o.out = o.in })
		if err := s.SendMsg(&message); err != nil {
			return err
		}
	}
}

// serveBytes returns each line. The first word names the client.
func (e *experiment) serveBytes(c net.Conn) {
	defer c.Close()
	in := bufio.NewReader(c)
	header := readProxyHeader(in)
	first, _ := in.ReadBytes('\n')
	name, _, _ := bytes.Cut(first, []byte(" "))
	h := e.holders[string(name)]
	if h == nil {
		return
	}
	port := ""
	if len(header) >= 12 { // two addresses of IPv4, and two ports
		port = fmt.Sprint(binary.BigEndian.Uint16(header[8:]))
	}
	if e.proxy != "nginx" { // which sends no header of version 2
		h.checkIdentity(string(header), serverName)
	}
	h.arrived(c.RemoteAddr().String(), port)
	eachLine(io.MultiReader(bytes.NewReader(first), in), func(line []byte) error {
		h.observe(func(o *observations) { o.in += int64(len(line)) })
		return h.send(c, line)
	})
}

// readProxyHeader returns the addresses and fields of a PROXY header of version 2, or nil.
func readProxyHeader(in *bufio.Reader) []byte {
	if first, _ := in.Peek(1); string(first) != "\r" {
		return nil
	}
	var prefix [16]byte
	io.ReadFull(in, prefix[:])
	rest := make([]byte, binary.BigEndian.Uint16(prefix[14:]))
	io.ReadFull(in, rest)
	return rest
}
