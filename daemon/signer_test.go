package daemon

import (
	"crypto/tls"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// startWithRSA runs a site with one worker and an RSA key, from a directory that has the given programs.
func startWithRSA(t *testing.T, programs ...string) (s *site, supervisor *exec.Cmd) {
	s = newSite(t)
	s.program = filepath.Join(testenv.Install(t, programs...), "lbd")
	s.secure()
	s.replaceInFile("processes: 2", "processes: 1")
	if err := certtest.SelfSignedRSA(time.Hour, "a.example").Write(s.dir, "a"); err != nil {
		t.Fatal(err)
	}
	return s, s.start()
}

func (s *site) signsWith(name string) bool {
	return slices.ContainsFunc(s.workers(), func(w workerStatus) bool { return w.RSASigner == name })
}

// signerOf returns the pid of a supervisor's lbd-signer, or 0.
func signerOf(supervisor *exec.Cmd) int {
	files, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, file := range files {
		stat, _ := os.ReadFile(file)
		if f := strings.Fields(string(stat)); len(f) > 3 && f[1] == "(lbd-signer)" && f[3] == strconv.Itoa(supervisor.Process.Pid) {
			pid, _ := strconv.Atoi(f[0])
			return pid
		}
	}
	return 0
}

func TestNoHandshakeFailsWhenTheSignerIsKilledStoppedOrTurnedOff(t *testing.T) {
	t.Parallel()
	s, supervisor := startWithRSA(t, "lbd", "lbd-signer")
	if signerOf(supervisor) != 0 {
		t.Error("a signer runs before any RSA key has been used")
	}
	tls13 := s.loadOver(2, &tls.Config{InsecureSkipVerify: true})
	tls12 := s.loadOver(2, &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12})
	defer tls13.endUnfailed(t)
	defer tls12.endUnfailed(t)
	awaitSigner := func(previous int) (pid int) {
		s.until("a new signer is in use", func() bool {
			if out := s.out.String(); strings.Contains(out, "install OpenSSL 3") || strings.Contains(out, "needs glibc") {
				t.Skip("needs glibc and libcrypto.so.3")
			}
			pid = signerOf(supervisor)
			return pid != 0 && pid != previous && s.signsWith("libcrypto")
		})
		sent := tls13.sent.Load()
		s.until("it has had requests", func() bool { return tls13.sent.Load() > sent+20 })
		return pid
	}
	pid := awaitSigner(0)
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		if err := syscall.Kill(pid, signal); err != nil {
			t.Fatal(err)
		}
		pid = awaitSigner(pid)
	}
	s.replaceInFile("processes: 1", "processes: 1, rsa_signer: false")
	if err := supervisor.Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	s.until("the signer has exited", func() bool { return signerOf(supervisor) == 0 && s.signsWith("go") })
}

func TestWithoutTheSignerWorkersSignAndLbdSaysWhy(t *testing.T) {
	t.Parallel()
	s, _ := startWithRSA(t, "lbd")
	l := s.loadOver(2, &tls.Config{InsecureSkipVerify: true})
	defer l.endUnfailed(t)
	s.until("the note", func() bool { return strings.Contains(s.out.String(), "lbd-signer is not in ") && s.signsWith("go") })
}
