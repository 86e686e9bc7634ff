package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

var generator = rig.Generator{Core: loadCore}

// wrk keeps 64 connections busy and returns the number of responses.
func wrk(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
	return wrkOn(ctx, 64, url, length)
}

// wrkFew keeps 8 connections busy, for long responses.
func wrkFew(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
	return wrkOn(ctx, 8, url, length)
}

// wrkTo is wrk with the given Host field.
func wrkTo(host string) load {
	return func(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
		return wrkOn(ctx, 64, url, length, "-H", "Host: "+host)
	}
}

func wrkOn(ctx context.Context, connections int, url string, length time.Duration, more ...string) (int, error) {
	return generator.Wrk(ctx, connections, url, length, more...)
}

// h2load keeps 16 connections of 10 streams busy.
func h2load(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
	return generator.H2load(ctx, url, length)
}

// unary does the same with gRPC calls. The proxies do not parse the messages.
func unary(ctx context.Context, b *bench, url string, length time.Duration) (int, error) {
	return generator.H2load(ctx, url, length, "-d", filepath.Join(b.dir, "message"),
		"-H", "content-type: application/grpc", "-H", "te: trailers")
}

// shakers is the number of concurrent handshakes.
const shakers = 16

var shakeCount = regexp.MustCompile(`^(\d+) handshakes`)

// handshakes makes connections one after the other, in a separate process.
func handshakes(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	out, err := generator.Run(ctx, self, "-shake", strings.TrimPrefix(url, "https://"), "-length", length.String())
	if err != nil {
		return 0, err
	}
	return rig.Count(shakeCount, out)
}

// shakeHands runs in that process. It makes handshakes for the given time and prints their
// number.
func shakeHands(addr string, length time.Duration) {
	config := &tls.Config{
		InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true,
		CurvePreferences: []tls.CurveID{tls.X25519}, // OpenSSL 3.0 knows no ML-KEM
	}
	made, err := rig.RepeatFor(shakers, length, func(int) error {
		c, err := tls.Dial("tcp", addr, config)
		if err == nil {
			c.Close()
		}
		return err
	})
	if err != nil {
		log.Fatalf("after %d handshakes: %v", made, err)
	}
	fmt.Printf("%d handshakes\n", made)
}
