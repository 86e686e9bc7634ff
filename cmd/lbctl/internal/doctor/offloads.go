//go:build linux

package doctor

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Constants of <linux/ethtool.h>, for offloads that change frames before XDP sees them.
const (
	ethtoolFlags = 0x25    // ETHTOOL_GFLAGS
	mergesFrames = 1 << 15 // LRO
)

// offloads checks for offloads of the network card that change frames before XDP sees them.
func (p *checkedHost) offloads(name string) []Finding {
	flags, err := cardFlags(name)
	if err != nil {
		return nil // the card has no such offload, or another finding reports the interface
	}
	return frameFindings(name, flags)
}

func frameFindings(name string, flags uint32) (found []Finding) {
	if flags&mergesFrames != 0 {
		found = append(found, bad("LRO "+name, "on: merged packets are too big for encapsulation", "ethtool -K "+name+" lro off"))
	}
	return found
}

func cardFlags(name string) (uint32, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	value := struct{ command, data uint32 }{command: ethtoolFlags}
	request := struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}{data: unsafe.Pointer(&value)}
	copy(request.name[:unix.IFNAMSIZ-1], name)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return 0, errno
	}
	return value.data, nil
}
