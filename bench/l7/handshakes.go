package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The kinds of handshake. A name is also the argument of the process that makes them.
const (
	classic        = "X25519"
	hybrid         = "X25519MLKEM768"
	classicResumed = classic + resumed
	hybridResumed  = hybrid + resumed

	resumed = ", resumed"
)

// newConnections returns the row for one kind of handshake. The limit is a multiple of the better peer's CPU time.
func newConnections(on, kind string, limit float64) row {
	key := map[string]string{onTLS: "ECDSA P-256", onRSA: "RSA 2048"}[on]
	return row{name: "new TLS connections, " + key + ", " + kind, load: handshakes(kind), on: on, who: withOlder,
		targets: []target{{total, best, limit, 0}}}
}

// shakers is the number of concurrent handshakes.
const shakers = 16

// handshakes makes connections with one request each, in a separate process.
func handshakes(kind string) load {
	return func(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
		return ownClient(ctx, "-shake", strings.TrimPrefix(url, "https://"), kind, length)
	}
}

// shakeHands runs in that process. It makes handshakes for the given time and prints their number.
func shakeHands(addr, kind string, length time.Duration) {
	curves := []tls.CurveID{tls.X25519}
	if strings.HasPrefix(kind, hybrid) {
		curves = []tls.CurveID{tls.X25519MLKEM768, tls.X25519}
	}
	var sessions [shakers]tls.ClientSessionCache
	made, err := rig.RepeatFor(shakers, length, func(i int) error {
		resumes := sessions[i] != nil && strings.HasSuffix(kind, resumed)
		if !resumes {
			sessions[i] = tls.NewLRUClientSessionCache(1) // like a browser, every client asks for a ticket
		}
		c, err := tls.Dial("tcp", addr, &tls.Config{InsecureSkipVerify: true, ServerName: "bench.example", MinVersion: tls.VersionTLS13,
			CurvePreferences: curves, ClientSessionCache: sessions[i]})
		if err != nil {
			return err
		}
		defer c.Close()
		if s := c.ConnectionState(); s.CurveID != curves[0] || s.DidResume != resumes || s.HelloRetryRequest {
			return fmt.Errorf("asked for %s, got %v (resumed: %t, retried: %t)", kind, s.CurveID, s.DidResume, s.HelloRetryRequest)
		}
		return requestOnce(c)
	})
	if err != nil {
		log.Fatalf("after %d handshakes: %v", made, err)
	}
	fmt.Println(made)
}

func requestOnce(c *tls.Conn) error {
	io.WriteString(c, "GET / HTTP/1.1\r\nHost: bench.example\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("got %s", response.Status)
	}
	_, err = io.Copy(io.Discard, response.Body)
	return err
}
