package loop

import (
	"bytes"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// kernelPressure returns a function that reads how much TCP memory all sockets of the host
// use together. Any thread may call it.
var kernelPressure = sync.OnceValue(func() func() pressureLevel {
	usage, err := os.Open("/proc/net/sockstat")
	if err != nil {
		return func() pressureLevel { return pressureNone }
	}
	most := tcpMemoryLimit()
	return func() pressureLevel {
		var b [512]byte
		n, _ := unix.Pread(int(usage.Fd()), b[:], 0)
		switch pages := tcpPages(b[:max(n, 0)]); {
		case pages >= most:
			return pressureHigh
		case pages >= most/2:
			return pressureModerate
		}
		return pressureNone
	}
})

// tcpPages returns the memory of all TCP sockets, in pages, from /proc/net/sockstat.
func tcpPages(sockstat []byte) int64 {
	_, tcp, _ := bytes.Cut(sockstat, []byte("TCP: "))
	tcp, _, _ = bytes.Cut(tcp, []byte("\n"))
	_, mem, _ := bytes.Cut(tcp, []byte("mem "))
	n, _ := strconv.ParseInt(string(bytes.TrimSpace(mem)), 10, 64)
	return n
}

// tcpMemoryLimit returns the first value of net.ipv4.tcp_mem, in pages. Once TCP uses more than that, the kernel may
// restrict socket buffers. Inside a network namespace the sysctl does not exist, so the function computes the kernel's
// default instead.
func tcpMemoryLimit() int64 {
	values, _ := os.ReadFile("/proc/sys/net/ipv4/tcp_mem")
	if f := bytes.Fields(values); len(f) == 3 {
		if n, err := strconv.ParseInt(string(f[0]), 10, 64); err == nil && n > 0 {
			return n
		}
	}
	var host unix.Sysinfo_t
	if err := unix.Sysinfo(&host); err != nil {
		return 1 << 62
	}
	return int64(uint64(host.Totalram)*uint64(host.Unit)/64*3) / int64(os.Getpagesize())
}
