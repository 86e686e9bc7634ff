package daemon

import (
	"io"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"
)

// served reports whether a connection gets a response other than a rejection.
func served(k *talk) bool {
	k.SetDeadline(time.Now().Add(talkTime))
	io.WriteString(k, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	r, err := http.ReadResponse(k.r, nil)
	if err != nil || r.StatusCode != 200 {
		return false
	}
	_, err = io.Copy(io.Discard, r.Body)
	return err == nil
}

// serveMore opens 40 connections at once, and returns those that are served.
func (s *site) serveMore() (open []*talk) {
	all := make([]*talk, 40)
	for i := range all {
		all[i] = dialTalk(s.t, s.port, false)
	}
	var asking sync.WaitGroup
	for i, k := range all {
		asking.Go(func() {
			if !served(k) {
				k.Close()
				all[i] = nil
			}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(all, func(k *talk) bool { return k == nil })
}

// Two workers serve limits.connections together. A killed worker returns its share, and an upgrade
// neither loses the connections nor counts them twice.
func TestAllWorkersShareTheLimitOfConnections(t *testing.T) {
	t.Parallel()
	const limit = 10
	s := newSite(t)
	s.replaceInFile("drain:", "limits: { connections: 10 }\ndrain:")
	c := s.start()
	var open []*talk
	fill := func(when string) {
		t.Helper()
		s.until("10 connections are open "+when, func() bool {
			open = append(open, s.serveMore()...)
			return len(open) >= limit
		})
		if len(open) > limit {
			t.Fatalf("%d connections are open %s, want %d", len(open), when, limit)
		}
	}
	fill("at first")
	old := s.pids()
	syscall.Kill(old[0], syscall.SIGKILL)
	s.until("another worker replaces the killed one", func() bool {
		now := s.pids()
		return len(now) == 2 && !slices.Contains(now, old[0])
	})
	open = slices.DeleteFunc(open, func(k *talk) bool { return !served(k) })
	fill("after a crash")

	old = s.pids()
	c.Process.Signal(syscall.SIGUSR2)
	s.until("the next workers serve alone", func() bool {
		if more := s.serveMore(); len(more) > 0 {
			t.Fatalf("%d connections more than the limit during the upgrade", len(more))
		}
		now := s.pids()
		return len(now) == 2 && !slices.ContainsFunc(now, func(pid int) bool { return slices.Contains(old, pid) })
	})
	for _, k := range open {
		if !served(k) {
			t.Error("a connection ended during the upgrade")
		}
	}
	fill("after the upgrade")
}
