package listen

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// CongestionControl returns the algorithm that a listener's congestion_control setting selects. The value "auto"
// selects BBR, which keeps its rate on a link with random loss. If BBR is unavailable, "auto" selects the host's
// default. Any other value names an algorithm. The call fails if this process cannot use that algorithm.
func CongestionControl(name string) (string, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return "", err
	}
	defer unix.Close(fd)
	if name == "auto" {
		_ = setCongestion(fd, "bbr")
		return congestionOf(fd), nil
	}
	switch err := setCongestion(fd, name); {
	case err == nil && congestionOf(fd) == name:
		return name, nil
	case err == unix.EPERM:
		return "", fmt.Errorf("congestion_control %q needs CAP_NET_ADMIN; or add it to net.ipv4.tcp_allowed_congestion_control", name)
	default:
		return "", fmt.Errorf("the kernel has no congestion_control %q: load its module, "+
			"or select one of net.ipv4.tcp_available_congestion_control", name)
	}
}

// SetCongestionControl applies a listener's congestion_control to the connections that the group accepts from now on.
func (g *Group) SetCongestionControl(name string) error {
	if name == g.congestionKey {
		return nil
	}
	algorithm, err := CongestionControl(name)
	for i := 0; err == nil && i < len(g.FDs); i++ {
		err = setCongestion(g.FDs[i], algorithm)
	}
	if err == nil {
		g.congestionKey, g.Congestion = name, algorithm
	}
	return err
}

func setCongestion(fd int, algorithm string) error {
	return unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, algorithm)
}

func congestionOf(fd int) string {
	name, _ := unix.GetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION)
	return name
}
