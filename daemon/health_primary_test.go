package daemon

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// fakeRedis responds to a check as Redis does, and to an HTTP request with its name.
type fakeRedis struct {
	net.Listener
	name          string
	replica, full atomic.Bool
}

func startFakeRedis(t *testing.T, name string) *fakeRedis {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	r := &fakeRedis{Listener: ln, name: name}
	go func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			go r.serve(c)
		}
	}()
	return r
}

func (r *fakeRedis) serve(c net.Conn) {
	defer c.Close()
	for lines := bufio.NewScanner(c); lines.Scan(); {
		switch line := lines.Text(); {
		case line == "":
			fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(r.name), r.name)
		case line == "PING" && r.full.Load():
			fmt.Fprint(c, "-ERR max number of clients reached\r\n")
		case line == "PING":
			fmt.Fprint(c, "+PONG\r\n")
		case line == "replication" && r.replica.Load():
			fmt.Fprint(c, "$12\r\n\nrole:slave\r\r\n")
		case line == "replication":
			fmt.Fprint(c, "$13\r\n\nrole:master\r\r\n")
		}
	}
}

func newRedisSite(t *testing.T, a, b *fakeRedis) *site {
	s := newSite(t)
	s.pool = []string{a.Addr().String(), b.Addr().String()}
	s.configure("")
	s.replaceInFile("app: { ", "app: { balance: first, check: { redis: primary, interval: 100ms, timeout: 30s }, ")
	return s
}

// keepsPrimary waits until two backends pass, and fails if another one than want serves.
func (s *site) keepsPrimary(when, want string) {
	s.t.Helper()
	s.until(when+": the second primary is a problem", func() bool { return strings.Contains(s.problems(), "more than one primary") })
	s.answers("", want)
}

func TestThePrimaryStaysWhenItsPredecessorReturns(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a, b := startFakeRedis(t, "a"), startFakeRedis(t, "b")
	a.replica.Store(true)
	s := newRedisSite(t, a, b)
	lbd := s.start()
	s.answers("", "b")
	b.full.Store(true)
	s.until("it is busy", func() bool {
		return s.backend(1).State == "busy" && strings.Contains(s.problems(), "is busy: redis: too many")
	})
	s.answers("", "b")
	b.full.Store(false)
	s.until("it is up", func() bool { return s.backend(1).State == "up" })
	a.replica.Store(false)
	s.keepsPrimary("the return", "b")

	generation := s.generation()
	s.replaceInFile("timeout: 30s", "timeout: 31s")
	lbd.Process.Signal(syscall.SIGHUP)
	s.until("the check has changed", func() bool { return s.generation() != generation })
	s.keepsPrimary("a reload", "b")
	s.upgradeWorkers(lbd.Process)
	s.keepsPrimary("an upgrade", "b")
	s.killSupervisors()
	s.killWorkers()
	if err := os.RemoveAll(filepath.Join(s.dir, "run")); err != nil {
		t.Fatal(err)
	}
	s.restart(lbd)
	s.keepsPrimary("a reboot", "b")
	b.replica.Store(true)
	s.answers("", "a")
}

func TestANewNodeUsesThePrimaryOfItsCluster(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a, b := startFakeRedis(t, "a"), startFakeRedis(t, "b")
	key, network := cluster.NewKey(), fmt.Sprintf("127.%d.%d", 1+rand.N(250), rand.N(250))
	start := func(i int) *site {
		s := newRedisSite(t, a, b)
		if err := os.WriteFile(s.dir+"/key", []byte(key.String()), 0o600); err != nil {
			t.Fatal(err)
		}
		s.replaceInFile("node: { name: test", fmt.Sprintf(`admin: { http: "" }
cluster: { bind: "%[1]s.%[2]d:7946", join: ["%[1]s.1:7946"], key_file: %[3]s/key }
node: { name: edge-%[2]d`, network, i, s.dir))
		s.start()
		return s
	}
	a.replica.Store(true)
	first := start(1)
	first.answers("", "b")
	a.replica.Store(false)
	second := start(2)
	second.keepsPrimary("the new node", "b")
	first.keepsPrimary("the old node", "b")
	b.replica.Store(true)
	first.answers("", "a")
	second.answers("", "a")
}

func TestAnUncheckedBackendGetsNoRequestWhileAnotherIsUp(t *testing.T) {
	t.Parallel()
	a, b := startFakeRedis(t, "a"), startFakeRedis(t, "b")
	b.full.Store(true)
	s := newRedisSite(t, a, b)
	s.replaceInFile("balance: first, check: { redis: primary, interval: 100ms", "check: { redis: any, fall: 100, interval: 1h")
	s.start()
	s.answers("", "a")
	if got := s.backend(1).State; got != "unknown" {
		t.Errorf("the second backend is %s", got)
	}
}
