package main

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
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/l7/proxy"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// TestBehaviours requires the first outcome of each behaviour from the proxy of this repository.
// The cases share an origin, so they run one after the other. Those that wait for a timeout of
// the proxy, and send the origin nothing, run beside them.
func TestBehaviours(t *testing.T) {
	o, err := startOrigin()
	if err != nil {
		t.Fatal(err)
	}
	defer o.ln.Close()
	backend, err := startOriginH2()
	if err != nil {
		t.Fatal(err)
	}
	defer backend.Close()
	calls, err := startOriginGRPC()
	if err != nil {
		t.Fatal(err)
	}
	defer calls.Close()
	hangs, release, err := hangingAddr()
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	mute, err := net.Listen("tcp", "127.0.0.1:0") // accepts connections and never responds
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	secure, err := startTLS()
	if err != nil {
		t.Fatal(err)
	}
	defer secure.close()
	secure.secure, secure.mutual, secure.proxied = "127.0.0.1:0", "127.0.0.1:0", "127.0.0.1:0"
	w := &world{origin: o, second: true, headTimeout: 10 * time.Second, backendH2: backend, backendGRPC: calls, tls: secure}
	addrs, drain := startProxy(t, strings.NewReplacer(append(secure.pairs(), "{origin}", o.ln.Addr().String(), "{dead}", rig.FreeAddr(),
		"{hangs}", hangs, "{mute}", mute.Addr().String(), "{backendh2}", backend.Addr, "{backendgrpc}", calls.Addr,
		"{port}", "0")...).Replace(labDocument))
	w.proxy, w.drain = addrs["web"], drain
	secure.secure, secure.mutual, secure.proxied = addrs["secure"], addrs["mutual"], addrs["proxied"]
	w.h2 = w.proxy
	waiting := map[string]chan string{}
	for _, b := range all() {
		if b.noOrigin && !testing.Short() {
			got := make(chan string, 1)
			waiting[b.name] = got
			go func() { got <- b.timed(w) }()
		}
	}
	for _, b := range all() {
		t.Run(b.name, func(t *testing.T) {
			if b.timeout > 0 && testing.Short() {
				t.Skip("waits for a timeout")
			}
			var got string
			if early := waiting[b.name]; early != nil {
				got = <-early
			} else {
				got = w.run(&b)
			}
			if b.met(got) != 0 {
				t.Errorf("got %q, want %q", got, b.want[0])
			}
		})
	}
}

// startProxy runs a proxy. It returns the addresses of its listeners, and a function that drains
// it.
func startProxy(t *testing.T, document string) (map[string]string, func() error) {
	t.Helper()
	cfg, err := config.Parse([]byte(document), config.Options{Filters: filter.Check()})
	if err != nil {
		t.Fatal(err)
	}
	files, err := cfg.ReadFiles(config.FileOptions{Read: os.ReadFile})
	if err != nil {
		t.Fatal(err)
	}
	p, err := proxy.New(proxy.Options{Threads: 1, Filters: filter.All, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	s, err := p.Prepare(1, cfg, files)
	if err != nil {
		t.Fatal(err)
	}
	p.Commit(s)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { p.Run(ctx) })
	t.Cleanup(func() { cancel(); running.Wait() })
	addrs := map[string]string{}
	for _, l := range cfg.Listeners {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		if err := p.Accept(0, l.Name, duplicate(t, ln)); err != nil {
			t.Fatal(err)
		}
		addrs[l.Name] = ln.Addr().String()
	}
	return addrs, func() error {
		end := time.Now().Add(5 * time.Second)
		p.Drain(end, end)
		return nil
	}
}

func duplicate(t *testing.T, ln net.Listener) (fd int) {
	raw, err := ln.(*net.TCPListener).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	raw.Control(func(from uintptr) { fd, err = unix.FcntlInt(from, unix.F_DUPFD_CLOEXEC, 0) })
	if err != nil {
		t.Fatal(err)
	}
	return fd
}

func TestPatterns(t *testing.T) {
	for _, c := range []struct {
		pattern, s string
		want       bool
	}{
		{"200", "200", true}, {"200", "2000", false}, {"4* close", "400 close", true}, {"a*a", "a", false}, {"502*", "502", true},
	} {
		if matches(c.pattern, c.s) != c.want {
			t.Errorf("%q and %q", c.pattern, c.s)
		}
	}
}
