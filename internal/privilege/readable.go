package privilege

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// As runs f with the permissions of the user u, on a thread that has u's effective IDs and groups. The kernel does the
// access checks, so ACLs apply too. Goroutines that f starts do not get these IDs. If u is nil, f runs as this
// process's user.
func As(u *User, f func() error) error {
	if u == nil {
		return f()
	}
	return onDisposableThread(func() error {
		err := errors.Join(unix.Setgroups(u.groupList()), setEffective(unix.SYS_SETRESGID, u.GID), setEffective(unix.SYS_SETRESUID, u.UID))
		if err != nil {
			return fmt.Errorf("change to the user %v: %w", u, err)
		}
		return f()
	})
}

// setEffective changes the effective UID or GID of the calling thread only. It makes a raw system call, because the
// wrappers in package unix would change all threads. The real ID and the saved ID do not change, so the target user
// cannot signal or trace the thread.
func setEffective(call uintptr, id uint32) error {
	const unchanged = ^uintptr(0)
	if _, _, errno := unix.RawSyscall(call, unchanged, uintptr(id), unchanged); errno != 0 {
		return errno
	}
	return nil
}

// CheckReadable returns the error that the given user would get from opening path. A nil user means this process's
// user.
func CheckReadable(as *User, path string) error {
	return As(as, func() error { return tryOpen(path) })
}

func tryOpen(path string) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
