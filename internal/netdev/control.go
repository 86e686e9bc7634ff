package netdev

import "golang.org/x/sys/unix"

// networkControl is the traffic class CS6 (RFC 4594). It mirrors NETWORK_CONTROL in bpf/heartbeat.h.
const networkControl = 0xc0

// MarkAsControl gives a socket's packets the traffic class "network control". If a queue honours traffic classes, it
// then drops client traffic first when it is full. Errors are ignored, because the socket also works without the class.
func MarkAsControl(fd uintptr) {
	const interactive = 6 // TC_PRIO_INTERACTIVE is the highest priority in the host's own queues that needs no capability
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_TOS, networkControl)
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_TCLASS, networkControl)
	_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_PRIORITY, interactive)
}
