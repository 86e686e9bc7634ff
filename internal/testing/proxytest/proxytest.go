// Package proxytest runs a real proxy in a test, on a loopback port and with the same event loop as in a worker. The
// proxy overwrites the memory of each request at its end, so a test fails if a filter keeps that memory without a copy.
package proxytest

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/l7/spool"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// Proxy is a proxy that serves until the test ends.
type Proxy struct {
	*proxy.Proxy
	Addr  string            // address of the first listener
	URL   string            // http:// and Addr
	Files map[string][]byte // for the next Configure

	t       testing.TB
	filters map[string]stock.Builder
}

// Start runs a proxy with a configuration and these filters. A configuration without
// listeners gets one with the name web. The proxy binds free loopback ports instead of
// the configured addresses. Errors end the test.
func Start(t testing.TB, filters map[string]stock.Builder, text string) *Proxy {
	t.Helper()
	return StartWithFiles(t, filters, nil, text)
}

// StartWithFiles is Start with the contents of the files that the configuration names.
func StartWithFiles(t testing.TB, filters map[string]stock.Builder, files map[string][]byte, text string) *Proxy {
	t.Helper()
	bodies, err := os.CreateTemp(t.TempDir(), "spool")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { bodies.Close() })
	running, err := proxy.New(proxy.Options{
		Threads: 1, Filters: filters, Log: slog.New(slog.DiscardHandler), Spoil: true, Spool: spool.OnDisk(bodies),
	})
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{Proxy: running, t: t, filters: filters, Files: files}
	config := p.Configure(text)
	ctx, cancel := context.WithCancel(context.Background())
	var loops sync.WaitGroup
	loops.Go(func() {
		if err := p.Run(ctx); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(func() {
		// A client has its response before the Log phases have run, and those may end goroutines.
		for end := time.Now().Add(5 * time.Second); p.Stats().Requests > 0 && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		cancel()
		loops.Wait()
	})
	for i, l := range config.Listeners {
		if addr := p.listen(l.Name); i == 0 {
			p.Addr, p.URL = addr, "http://"+addr
		}
	}
	return p
}

// Configure replaces the configuration. The listeners must have the same names. It
// returns the parsed configuration.
func (p *Proxy) Configure(text string) *config.Config {
	p.t.Helper()
	cfg, err := Parse(p.filters, text)
	if err != nil {
		p.t.Fatalf("%v\n%s", err, text)
	}
	s, err := p.Prepare(1, cfg, p.Files)
	if err != nil {
		p.t.Fatal(err)
	}
	p.Commit(s)
	return cfg
}

// Parse returns the configuration that Start would run.
func Parse(filters map[string]stock.Builder, text string) (*config.Config, error) {
	if !strings.Contains("\n"+text, "\nlisteners:") {
		text = "listeners: { web: { bind: \"127.0.0.1:1\" } }\n" + strings.TrimLeft(text, "\n")
	}
	return config.Parse([]byte(text), config.Options{Filters: stock.Check(filters)})
}

// listen accepts connections for a listener on a free port, and returns its address.
func (p *Proxy) listen(listener string) (addr string) {
	p.t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		p.t.Fatal(err)
	}
	defer ln.Close()
	raw, err := ln.(*net.TCPListener).SyscallConn()
	if err != nil {
		p.t.Fatal(err)
	}
	fd := -1
	if e := raw.Control(func(from uintptr) { fd, err = unix.FcntlInt(from, unix.F_DUPFD_CLOEXEC, 0) }); e != nil || err != nil {
		p.t.Fatal(e, err)
	}
	if err := p.Accept(0, listener, fd); err != nil {
		p.t.Fatal(err)
	}
	return ln.Addr().String()
}
