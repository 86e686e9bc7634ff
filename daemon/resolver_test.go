package daemon

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// lookupEnv makes lbd offer the filter lookUp.
const lookupEnv = "LBD_WORKER_TEST_LOOKUP"

// lookUp responds with the addresses of the host collector.test.
func lookUp(l7.Settings) (l7.Filter, error) {
	return l7.Filter{Blocking: true, Request: func(*l7.Session) (*l7.Response, error) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		found, err := net.DefaultResolver.LookupHost(ctx, "collector.test")
		return &l7.Response{Status: 200, Body: fmt.Append(nil, found, err)}, nil
	}}, nil
}

func TestWorkersFollowTheReplacedFilesOfTheResolver(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.Need(t, testenv.OtherUsers)
	t.Parallel()
	s, replaced := newSite(t), 0
	mounts := newMounts(t, s)
	replace := func(path, mode, text string) { // a mount gives the path a new inode, as a rename does
		replaced++
		mounts.do(fmt.Sprintf("f=%s/%d; echo '%s' >$f && chmod %s $f && mount --bind $f %s", s.dir, replaced, text, mode, path))
	}
	await := func(part string) {
		t.Helper()
		s.until("the lookup yields "+part, func() bool { return strings.Contains(text(http.DefaultClient, s.url()), part) })
	}
	replace("/etc/resolv.conf", "644", "nameserver 127.0.0.9")
	replace("/etc/hosts", "644", "192.0.2.1 collector.test")
	s.environment = []string{lookupEnv + "=1"}
	s.configure("  - { filters: [lookup], pool: app }")
	s.start()
	workers := s.pids()
	await("192.0.2.1")
	replace("/etc/hosts", "644", "192.0.2.2 collector.test")
	await("192.0.2.2")
	replace("/etc/hosts", "600", "192.0.2.3 collector.test") // the workers' user may not read it
	await("lookup collector.test")
	if !slices.Equal(s.pids(), workers) {
		t.Errorf("the workers %v were replaced by %v", workers, s.pids())
	}
}
