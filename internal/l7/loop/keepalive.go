package loop

import (
	"time"

	"golang.org/x/sys/unix"
)

// KeepAlive makes the kernel end a connection whose peer has vanished. That takes 3 minutes of silence, or less if the
// host's sysctls say so. Accepted sockets inherit the setting from their listener. It has no effect on a Unix socket.
func KeepAlive(fd int) {
	for _, most := range [...]struct{ option, value int }{{unix.TCP_KEEPIDLE, 120}, {unix.TCP_KEEPINTVL, probeAfter},
		{unix.TCP_KEEPCNT, 4}} {
		if have, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, most.option); err == nil && have > most.value {
			_ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, most.option, most.value)
		}
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1)
}

// UnackedLimit is how long the peer of a long-lived connection may go without acknowledging data.
const UnackedLimit = time.Minute

// LimitUnacked makes the kernel end the connection once data has stayed unacknowledged for limit, instead of the
// default 15 minutes. Keep-alive does not cover this case, because the kernel sends no probes while data is
// unacknowledged.
//
// Call LimitUnacked periodically, because it sets TCP_USER_TIMEOUT only while the kernel is retransmitting. If that
// option were always set, it would also end a connection to a live peer that is merely not reading.
func (c *Conn) LimitUnacked(limit time.Duration) {
	if c.closed || c.loop == nil || c.origin == connecting {
		return
	}
	var info unix.TCPInfo
	if !rawTCPInfo(int(c.fd), &info) || info.Total_retrans == 0 {
		return
	}
	if info.Retransmits < 3 || info.Snd_wnd == 0 { // a full receiver may also drop segments that it had made room for
		limit = 0
	}
	_ = unix.SetsockoptInt(int(c.fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(limit.Milliseconds()))
}

// WindowClosed reports whether output waits because the peer is not reading, while its kernel still answers probes.
func (c *Conn) WindowClosed() bool {
	var info unix.TCPInfo
	if c.closed || !rawTCPInfo(int(c.fd), &info) {
		return false
	}
	return info.Notsent_bytes > 0 && info.Snd_wnd < info.Snd_mss && info.Probes < 3 && info.Retransmits < 3
}
