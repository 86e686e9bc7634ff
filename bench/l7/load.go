package main

import (
	"context"
	"os"
	"regexp"
	"strconv"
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

// The cipher matters for h2o, which takes the client's first one. The group keeps the handshakes short.
const h2loadCipher, h2loadGroup = "--tls13-ciphers=TLS_AES_128_GCM_SHA256", "--groups=X25519"

// h1OverTLS keeps connections busy with HTTP/1. Unlike wrk, h2load can select the cipher and the group.
func h1OverTLS(connections int) load {
	return func(ctx context.Context, _ *bench, url string, length time.Duration) (int, error) {
		return generator.H2load(ctx, url, length, "--h1", "-c"+strconv.Itoa(connections), "-m1", h2loadCipher, h2loadGroup)
	}
}

var printedCount = regexp.MustCompile(`^(\d+)\n`)

// ownClient runs this program on the core of the load, as the client that a flag and its kind select. That prints its count.
func ownClient(ctx context.Context, flag, addr, kind string, length time.Duration) (int, error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	out, err := generator.Run(ctx, self, flag, addr, "-length", length.String(), kind)
	if err != nil {
		return 0, err
	}
	return rig.Count(printedCount, out)
}
