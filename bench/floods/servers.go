package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// startOrigin serves "ok" at every path, and 4 MiB at /big. At /sink it reads the request
// body first, and at /slow and /long it waits.
func startOrigin() (*rig.Origin, error) {
	block := []byte(strings.Repeat("x", 64<<10))
	return rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/slow":
			time.Sleep(takes)
		case "/long":
			time.Sleep(long)
		case "/sink":
			io.Copy(io.Discard, r.Body)
		}
		if r.URL.Path != "/big" {
			io.WriteString(w, "ok")
			return
		}
		w.Header().Set("Content-Length", fmt.Sprint(64*len(block)))
		for range 64 {
			if _, err := w.Write(block); err != nil {
				return
			}
		}
	})})
}

// The sinks below run beside the proxy and do nothing but read. An attack on them shows
// how much the attackers alone delay the bystanders on this machine.

// goawayAfter is the number of bytes that serveGoaway reads before it sends GOAWAY: as much
// as a proxy that permits 500 resets of small requests.
const goawayAfter = 16 << 10

// goaway is an HTTP/2 server's SETTINGS, and GOAWAY ENHANCE_YOUR_CALM.
var goaway = []byte("\x00\x00\x00\x04\x00\x00\x00\x00\x00" + "\x00\x00\x08\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x0b")

// serveGoaway sends GOAWAY after a while, and reads until the client closes.
func serveGoaway(c net.Conn) {
	defer c.Close()
	c.SetDeadline(time.Now().Add(patience))
	buffer := make([]byte, 64<<10)
	for read, sent := 0, false; read < 1<<20; {
		n, err := c.Read(buffer)
		if err != nil {
			return
		}
		read += n
		if read > goawayAfter && !sent {
			sent = true
			if _, err := c.Write(goaway); err != nil {
				return
			}
			c.(*net.TCPConn).CloseWrite()
		}
	}
}

// serveSilence reads until the client closes.
func serveSilence(c net.Conn) {
	defer c.Close()
	io.Copy(io.Discard, c)
}
