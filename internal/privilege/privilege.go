// Package privilege limits the damage of a compromised child process. lbd needs privileges for ports and eBPF, but
// workers and lbd-store parse input from the network, so they run as other users.
//
// The supervisor calls Start, and the new process calls Drop.
//
// It is safer for the child to change its user after execve(2) than before. execve(2) marks a process as dumpable,
// which lets other processes of the same user open its memory and descriptors. If the child started as the target user,
// such a process could open them during startup and keep that access. A change of user after execve(2) leaves no such
// gap, because the change also clears the dumpable flag.
package privilege

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Start starts a command without ambient capabilities and without a way to gain privileges. The optional prepare
// callback can set thread attributes for the child to inherit. It runs on the thread that then starts the child.
//
// If a User is given, the child runs as that user, and cmd.SysProcAttr must be set. A trusted binary (see OpenBinary)
// starts as root, reads the user from its --user flag (see UserFlag), and calls Drop. For any other binary, the user
// changes before execve(2).
func Start(cmd *exec.Cmd, trusted bool, as *User, prepare func()) error {
	switch {
	case as == nil:
	case trusted:
		cmd.Args = append(cmd.Args, "--user", as.String())
	default:
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: as.UID, Gid: as.GID, Groups: as.Groups}
	}
	return onDisposableThread(func() error {
		lowerPriority()
		if prepare != nil {
			prepare()
		}
		if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
			return fmt.Errorf("prctl(PR_SET_NO_NEW_PRIVS): %w", err)
		}
		// This fails only if the kernel does not support ambient capabilities.
		_ = unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0)
		if os.Geteuid() != 0 {
			if err := clearCapabilities(); err != nil {
				return err
			}
		}
		return cmd.Start()
	})
}

// hasCapabilities reports whether this thread's permitted set contains any capability.
func hasCapabilities() (bool, error) {
	var sets [2]unix.CapUserData
	if err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0]); err != nil {
		return false, fmt.Errorf("capget: %w", err)
	}
	return sets[0].Permitted|sets[1].Permitted != 0, nil
}

// clearCapabilities empties this thread's capability sets. no_new_privs alone is not enough: if the child's binary has
// file capabilities (setcap), the child still gets those that its parent holds.
func clearCapabilities() error {
	// Skip capset if there is nothing to clear, because a systemd unit without capabilities may forbid the call.
	if has, err := hasCapabilities(); !has {
		return err
	}
	var none [2]unix.CapUserData
	return os.NewSyscallError("capset", unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]))
}

// Drop switches all threads of this process to the given user. With the zero User, it keeps the current user. Either
// way, only root can open the process's memory and descriptors afterwards, and the process leaves no core file. After
// an error the process must exit.
func Drop(to User) error {
	if to.UID != 0 || to.GID != 0 {
		if err := become(to); err != nil {
			return fmt.Errorf("change to the user %v: %w", to, err)
		}
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("prctl(PR_SET_DUMPABLE): %w", err)
	}
	return nil
}

// become switches the whole process to the user u. It uses package syscall, whose calls change all threads, with or
// without cgo.
func become(u User) error {
	if err := errors.Join(syscall.Setgroups(u.groupList()), syscall.Setgid(int(u.GID)), syscall.Setuid(int(u.UID))); err != nil {
		return err
	}
	has, err := hasCapabilities()
	if u.UID != 0 && has {
		return errors.New("the process keeps its capabilities: start lbd without the secure bit no-setuid-fixup")
	}
	return err
}

// CanBecome reports whether a child process could change to a user. In some containers, root lacks
// the capabilities or the mapping of the IDs.
func CanBecome(u User) bool {
	// As a test, change only a thread's filesystem UID and GID. That needs the same permissions as a full change of
	// user. A full change would be unsafe, because it would allow u to send signals to this process.
	return onDisposableThread(func() error {
		// These calls do not report failure, so read the IDs back to see whether they have changed.
		_, _ = unix.Setfsgid(int(u.GID)), unix.Setfsuid(int(u.UID))
		gid, _ := unix.SetfsgidRetGid(-1)
		uid, _ := unix.SetfsuidRetUid(-1)
		if uint32(uid) != u.UID || uint32(gid) != u.GID {
			return unix.EPERM
		}
		if _, _, errno := unix.RawSyscall(unix.SYS_SETGROUPS, 0, 0, 0); errno != 0 {
			return errno
		}
		return nil
	}) == nil
}

// onDisposableThread runs f on a thread that ends afterwards, so f may change its attributes.
func onDisposableThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() != os.Getpid() {
			done <- f()
			return
		}
		// This goroutine has landed on the main thread, which cannot exit. Try again on a new goroutine. The main
		// thread stays locked meanwhile, so the new goroutine must get another thread.
		defer runtime.UnlockOSThread()
		done <- onDisposableThread(f)
	}()
	return <-done
}
