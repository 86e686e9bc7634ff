package privilege

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// As a child, the test binary prints its state before and after Drop.
func TestMain(m *testing.M) {
	if len(os.Args) < 2 || os.Args[1] != "child" {
		os.Exit(m.Run())
	}
	var as User
	flags := flag.NewFlagSet("child", flag.ExitOnError)
	UserFlag(flags, &as)
	flags.Parse(os.Args[2:])
	before := os.Getuid()
	err := Drop(as)
	dumpable, _ := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0)
	groups, _ := os.Getgroups()
	fmt.Printf("uid %d, then %d:%d %v, dumpable %d, error %v\n", before, os.Getuid(), os.Getgid(), groups, dumpable, err)
}

func TestAProcessNeverHasItsUserWhileItIsDumpable(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	own, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	script := func(line string) string {
		path := filepath.Join(t.TempDir(), "program")
		if err := os.WriteFile(path, []byte("#!/bin/sh\n"+line+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
		return path
	}
	const drops = "uid 0, then 65001:65002 [], dumpable 0, error <nil>\n"
	for name, c := range map[string]struct{ path, want string }{
		"this program":                     {own, drops},
		"another one":                      {script(`exec '` + own + `' "$@"`), drops},
		"one without the flag is not root": {script("id -u"), "65001\n"},
	} {
		program, err := os.Open(c.path)
		if err != nil {
			t.Fatal(err)
		}
		defer program.Close()
		var out strings.Builder
		cmd := exec.Command("/proc/self/fd/3", "child")
		cmd.ExtraFiles, cmd.Stdout, cmd.SysProcAttr = []*os.File{program}, &out, &syscall.SysProcAttr{}
		if err := Start(cmd, program, &User{65001, 65002}, nil); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil || out.String() != c.want {
			t.Errorf("%s: got %q, %v; want %q", name, &out, err, c.want)
		}
	}
}

func TestOnlyRootCanBecomeAnotherUser(t *testing.T) {
	if got := CanBecome(User{65001, 65002}); got != (os.Geteuid() == 0) {
		t.Errorf("as uid %d: %v", os.Geteuid(), got)
	}
}
