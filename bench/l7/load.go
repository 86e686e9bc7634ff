package main

import (
	"context"
	"path/filepath"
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
