package health

import "syscall"

// halfOpen is a net.Dialer.Control. It delays the last ACK of the TCP handshake, and lets Close send an RST before it.
// The server program then never gets the connection, so it logs nothing and counts no failed handshake.
// MySQL and MariaDB block a host after 100 of these.
func halfOpen(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) { // the probe also works without these options
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_DEFER_ACCEPT, 1)
		_ = syscall.SetsockoptLinger(int(fd), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
	})
}
