package l4test

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The test runs again in a mount namespace with an empty /run, as on a host that has just booted.
func TestANamespaceIsRemovedAfterTheFirstIPNetnsAdd(t *testing.T) {
	testenv.Need(t, testenv.Network)
	testenv.NeedPrograms(t, "ip")
	if os.Getenv("LBD_TEST_OWN_MOUNTS") == "" {
		again := exec.Command(os.Args[0], "-test.run", t.Name())
		again.Env = append(os.Environ(), "LBD_TEST_OWN_MOUNTS=1")
		again.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS} // also makes all mounts private
		if out, err := again.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	if err := unix.Mount("none", "/run", "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	n := New("first")
	if _, err := n.Namespace("host"); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("ip", "netns", "add", "second").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if err := n.Close(); err != nil {
		t.Error(err)
	}
}
