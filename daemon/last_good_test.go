package daemon

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestANodeStartsWithItsLastConfigurationWhateverIsWrongWithTheFile(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	s := newSite(t)
	lbd := s.start()
	for _, c := range []struct{ old, new, says string }{
		{fmt.Sprint("127.0.0.1:", s.port), busy.Addr().String(), busy.Addr().String()},
		{"\nlog:", fmt.Sprintf("\nadmin: { http: %q }\nlog:", busy.Addr()), "admin.http"},
		{"\nlog:", "\ntrusted: [{ file: missing.lst }]\nlog:", "cannot be read"},
		{"\nlog:", "\nlgo:", "key is unknown"},
		{"\nlog:", "\nlog: [", "not valid YAML"},
	} {
		lbd.Process.Signal(syscall.SIGTERM)
		s.until("lbd has ended", func() bool { return lbd.Process.Signal(syscall.Signal(0)) != nil })
		s.configure("")
		s.replaceInFile(c.old, c.new)
		lbd = s.start()
		s.awaitStatus("", http.StatusOK)
		status, err := admin.Dial(s.socket()).Status(t.Context())
		if err != nil || !strings.Contains(fmt.Sprint(status.Problems), c.says) || s.generation() != "1@test" {
			t.Errorf("%q: generation %s has the problems %v; error %v", c.new, s.generation(), status.Problems, err)
		}
	}
}

func TestANodeStartsWithARejectedFileAndReportsIt(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	lbd := s.start()
	s.replaceInFile("  - pool: app", "  - redirect: { path: /loop }")
	if err := s.order("POST", "/v1/config/reload", ""); err == nil || !strings.Contains(err.Error(), "rejected") {
		t.Fatalf("got %v, want the reload rejected", err)
	}
	lbd.Process.Signal(syscall.SIGTERM)
	s.until("lbd has ended", func() bool { return lbd.Process.Signal(syscall.Signal(0)) != nil })
	s.start()
	if got := s.generation(); got != "2@test" {
		t.Errorf("generation %s runs, want that of the file", got)
	}
	if !s.hasProblem("a reload would reject") {
		t.Errorf("the problems are %q", s.problemTexts())
	}
}

func TestAReloadWhoseNewWorkersFailHasServedNoRequest(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	s.start()
	load := s.load(2)
	s.configure("  - respond: { status: 500 }")
	s.replaceInFile("workers: {", "workers: { user: no-such-user,")
	s.ctl(3, "config", "reload")
	load.endUnfailed(t)
}

func TestAMissingDirectoryOfTheAccessLogFailsAnEditButNoStart(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	file := filepath.Join(s.dir, "logs", "requests")
	s.replaceInFile("\nlog:", fmt.Sprintf("\nlog: { access: %q } #", file))
	lbd := s.start()
	s.awaitStatus("", http.StatusOK)
	s.until("the status names the log", func() bool { return s.hasProblem("access log", file) })
	if err := os.Mkdir(filepath.Dir(file), 0o700); err != nil {
		t.Fatal(err)
	}
	lbd.Process.Signal(syscall.SIGUSR1)
	s.until("the log is written", func() bool {
		s.request("a", "")
		lines, _ := os.ReadFile(file)
		return len(lines) > 0 && !s.hasProblem("access log")
	})
	s.replaceInFile("/logs/", "/lgos/")
	if err := s.order("POST", "/v1/config/reload", ""); err == nil {
		t.Error("a reload has accepted a mistyped directory")
	}
}
