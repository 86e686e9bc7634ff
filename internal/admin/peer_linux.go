package admin

import "golang.org/x/sys/unix"

func peerCredentials(fd int) (uid uint32, pid int, err error) {
	u, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, 0, err
	}
	return u.Uid, int(u.Pid), nil
}
