package privilege

import (
	"errors"

	"golang.org/x/sys/unix"
)

// CheckReadable returns the error that a user would get from opening a path; nil is the user of this process. It asks the
// kernel with that user's file system IDs, so that ACLs count too.
func CheckReadable(as *User, path string) error {
	if as == nil {
		return tryOpen(path)
	}
	return onDisposableThread(func() error {
		err := errors.Join(unix.Setgroups(nil), unix.Setfsgid(int(as.GID)), unix.Setfsuid(int(as.UID)))
		if err != nil {
			return err
		}
		return tryOpen(path)
	})
}

func tryOpen(path string) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
