package testenv

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Rights is a set of things that a host may deny to a test. The user ID does not tell which: root in an ordinary container
// can act as another user, but cannot load a BPF program. So each right is tried, once per process.
type Rights uint

// Combine these rights with |.
const (
	BPF            Rights = 1 << iota // load an XDP program
	Namespaces                        // create a network namespace
	Mounts                            // create a mount namespace, and change its mounts
	Sysctls                           // write to /proc/sys in a new network namespace
	OtherUsers                        // run a program as another user
	OtherProcesses                    // read the descriptors of another user's process, such as a worker
	NamespaceIPv6                     // use IPv6 in a new network namespace, which often works although the host has turned it off
	IPv6                              // listen on ::1

	// Network is what package l4test needs to build hosts and links.
	Network = Namespaces | Mounts | Sysctls | NamespaceIPv6
)

// Need skips the test unless the process has all these rights. Command testreport adds up such skips by their message.
func Need(t testing.TB, rights Rights) {
	t.Helper()
	if names, err := lacking(rights &^ IPv6); err != nil {
		t.Log(err)
		t.Skip("needs rights: " + names)
	}
	if _, err := lacking(rights & IPv6); err != nil { // no privilege helps here, so the advice differs
		t.Log(err)
		t.Skip("needs IPv6: sysctl net.ipv6.conf.lo.disable_ipv6=0")
	}
}

// Has reports whether the process has all these rights.
func Has(rights Rights) bool { return Check(rights) == nil }

// Check is Need for suites. Its error names each right that the process lacks, and how to get it.
func Check(rights Rights) error {
	names, err := lacking(rights)
	if err != nil {
		return fmt.Errorf("this process lacks the rights for %s; run it as root on a host, or in a container with --privileged\n%w", names, err)
	}
	return nil
}

func lacking(rights Rights) (names string, err error) {
	var all []string
	for _, p := range probes {
		if rights&p.right != 0 && p.try() != nil {
			all = append(all, p.name)
			err = errors.Join(err, fmt.Errorf("  %s: %w", p.name, p.try()))
		}
	}
	return strings.Join(all, ", "), err
}

var (
	newNetwork = syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET}
	newMounts  = syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS} // Go also calls mount, to make the mounts private
	otherUser  = syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 65001, Gid: 65002}}
)

var probes = []struct {
	right Rights
	name  string
	try   func() error
}{
	{BPF, "BPF", sync.OnceValue(loadXDP)},
	{Namespaces, "namespaces", inChild(newNetwork, "true")},
	{Mounts, "mounts", inChild(newMounts, "true")},
	{Sysctls, "sysctls", inChild(newNetwork, "echo 1 >/proc/sys/net/ipv4/ip_forward")},
	{OtherUsers, "other users", inChild(otherUser, "true")},
	{OtherProcesses, "other processes", sync.OnceValue(inspectChild)},
	{NamespaceIPv6, "IPv6 in namespaces", inChild(newNetwork, "grep -qx 0 /proc/sys/net/ipv6/conf/default/disable_ipv6")},
	{IPv6, "IPv6", sync.OnceValue(listenIPv6)},
}

// inChild returns a probe that runs a script in a child process, so that the test's own process stays as it is.
func inChild(attributes syscall.SysProcAttr, script string) func() error {
	return sync.OnceValue(func() error {
		out, err := shell(attributes, script).CombinedOutput()
		if errno, denied := errors.AsType[syscall.Errno](err); denied {
			return errno // the whole error would blame the shell
		}
		if err != nil {
			return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(out)))
		}
		return nil
	})
}

func shell(attributes syscall.SysProcAttr, script string) *exec.Cmd {
	c := exec.Command("/bin/sh", "-c", script)
	c.Dir, c.SysProcAttr = "/", &attributes
	return c
}

func inspectChild() error {
	child := shell(otherUser, "read line || true")
	input, err := child.StdinPipe()
	if err != nil {
		return err
	}
	if err := child.Start(); err != nil {
		return err
	}
	_, err = os.Readlink(fmt.Sprintf("/proc/%d/fd/0", child.Process.Pid))
	return errors.Join(err, input.Close(), child.Wait())
}

// loadXDP makes the system call itself, because a BPF library would be linked into nearly every test binary.
func loadXDP() error {
	program := [16]byte{0: unix.BPF_ALU64 | unix.BPF_MOV, 8: unix.BPF_JMP | unix.BPF_EXIT} // return 0
	request := struct {
		kind, instructions uint32
		program, license   *byte
	}{unix.BPF_PROG_TYPE_XDP, 2, &program[0], new(byte)}
	fd, _, errno := unix.Syscall(unix.SYS_BPF, unix.BPF_PROG_LOAD, uintptr(unsafe.Pointer(&request)), unsafe.Sizeof(request))
	if errno != 0 {
		return errno
	}
	return unix.Close(int(fd))
}

func listenIPv6() error {
	l, err := net.Listen("tcp6", "[::1]:0")
	if err != nil {
		return err
	}
	return l.Close()
}
