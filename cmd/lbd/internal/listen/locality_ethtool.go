package listen

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Of linux/ethtool.h.
const (
	tcpV4Flow   = 0x01
	tcpV6Flow   = 0x05
	hashesPorts = 1<<6 | 1<<7 // RXH_L4_B_0_1 and RXH_L4_B_2_3
)

// maxTable is the largest table of hashes that is read, in entries.
const maxTable = 4096

// hashTable returns the receive queue for each hash of an interface, as ethtool -x shows it. It returns nil if the
// driver has no such table, or if its hash omits the ports, so that all connections of a client reach one queue.
func hashTable(name string) []uint32 {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	for _, flow := range []uint32{tcpV4Flow, tcpV6Flow} {
		fields := struct { // struct ethtool_rxnfc
			command, flow uint32
			data          uint64
			_             [176]byte
		}{command: unix.ETHTOOL_GRXFH, flow: flow}
		if !ethtool(fd, name, unsafe.Pointer(&fields)) || fields.data&hashesPorts != hashesPorts {
			return nil
		}
	}
	table := struct { // struct ethtool_rxfh_indir
		command, size uint32
		queues        [maxTable]uint32
	}{command: unix.ETHTOOL_GRXFHINDIR, size: maxTable}
	if !ethtool(fd, name, unsafe.Pointer(&table)) || table.size > maxTable {
		return nil
	}
	return table.queues[:table.size]
}

// ethtool reports whether a request succeeded.
func ethtool(fd int, name string, request unsafe.Pointer) bool {
	ifreq := struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}{data: request}
	copy(ifreq.name[:unix.IFNAMSIZ-1], name)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&ifreq)))
	return errno == 0
}
