package privilege

import (
	"encoding/binary"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// As a child, the test binary prints its state before and after Drop.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "capabilities" {
		if err := printCapabilities(os.Args[2:]); err != nil {
			fmt.Print(err)
		}
		return
	}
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
	testenv.Need(t, testenv.OtherUsers)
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
	const drops = "uid 0, then 65001:65002 [65003 65004], dumpable 0, error <nil>\n"
	for name, c := range map[string]struct{ path, want string }{
		"this program":                 {own, drops},
		"another one":                  {script(`exec '` + own + `' "$@"`), drops},
		"an untrusted one is not root": {script("id -u; id -G"), "65001\n65002 65003 65004\n"},
	} {
		program, err := os.Open(c.path)
		if err != nil {
			t.Fatal(err)
		}
		defer program.Close()
		var out strings.Builder
		cmd := exec.Command("/proc/self/fd/3", "child")
		cmd.ExtraFiles, cmd.Stdout, cmd.SysProcAttr = []*os.File{program}, &out, &syscall.SysProcAttr{}
		if err := Start(cmd, c.want == drops, &User{65001, 65002, []uint32{65003, 65004}}, nil); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil || out.String() != c.want {
			t.Errorf("%s: got %q, %v; want %q", name, &out, err, c.want)
		}
	}
}

func TestOnlyRootCanBecomeAnotherUser(t *testing.T) {
	if got := CanBecome(User{UID: 65001, GID: 65002}); got != testenv.Has(testenv.OtherUsers) {
		t.Errorf("as uid %d: %v", os.Geteuid(), got)
	}
}

// printCapabilities prints the permitted set of this process, and that of the child which args describe.
func printCapabilities(args []string) error {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	fmt.Printf("%#x ", sets[0].Permitted)
	if err != nil || len(args) == 0 {
		return err
	}
	cmd := exec.Command(os.Args[0], args...)
	cmd.Stdout = os.Stdout
	if err := Start(cmd, false, nil, nil); err != nil {
		return err
	}
	return cmd.Wait()
}

func TestAProcessLacksTheCapabilitiesOfItsFile(t *testing.T) {
	testenv.Need(t, testenv.OtherUsers)
	t.Parallel()
	program := filepath.Join(testenv.Install(t), "program")
	if err := testenv.CopyProgram("/proc/self/exe", program); err != nil {
		t.Fatal(err)
	}
	const revision2, effective = 0x02000000, 1 // struct vfs_cap_data, as from setcap cap_net_bind_service=+ep
	data, _ := binary.Append(nil, binary.LittleEndian, [5]uint32{revision2 | effective, 1 << unix.CAP_NET_BIND_SERVICE})
	if err := unix.Setxattr(program, "security.capability", data, 0); err != nil {
		t.Skip("needs file capabilities:", err)
	}
	cmd := exec.Command(program, "capabilities", "capabilities")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65001, Gid: 65001}}
	switch out, err := cmd.Output(); string(out) {
	case "0x400 0x0 ":
	case "0x0 0x0 ":
		t.Skip("needs file capabilities, which nosuid and no_new_privs disable")
	default:
		t.Errorf("the parent and the child have %q: %v", out, err)
	}
}
