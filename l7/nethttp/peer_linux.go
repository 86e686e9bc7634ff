package nethttp

import (
	"net"
	"os"
	"syscall"
)

func isFromThisProcess(c *net.UnixConn) (own bool) {
	raw, err := c.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) {
		peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
		own = err == nil && int(peer.Pid) == os.Getpid()
	})
	return err == nil && own
}
