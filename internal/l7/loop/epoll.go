package loop

import (
	"fmt"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// register adds a descriptor to epoll.
func (l *Loop) register(fd int, events uint32, t target) (index, generation uint32, err error) {
	if len(l.free) == 0 {
		l.grow()
	}
	index = l.free[len(l.free)-1]
	e := l.entry(index)
	if err := l.control(unix.EPOLL_CTL_ADD, fd, events, index, e.generation); err != nil {
		return 0, 0, fmt.Errorf("add descriptor %d to epoll: %w", fd, err)
	}
	l.free = l.free[:len(l.free)-1]
	e.target = t
	return index, e.generation, nil
}

// grow adds a page to the table.
func (l *Loop) grow() {
	first := uint32(len(l.table) * pageSize)
	l.table = append(l.table, new([pageSize]entry))
	for i := range uint32(pageSize) {
		l.free = append(l.free, first+pageSize-1-i)
	}
}

func (l *Loop) entry(index uint32) *entry { return &l.table[index/pageSize][index%pageSize] }

// release frees an entry in l.table. Events that epoll has already reported for it are ignored.
func (l *Loop) release(index uint32) {
	e := l.entry(index)
	e.generation++
	e.target = nil
	l.free = append(l.free, index)
}

func (l *Loop) control(op, fd int, events, index, generation uint32) error {
	event := unix.EpollEvent{Events: events, Fd: int32(index), Pad: int32(generation)}
	_, _, errno := syscall.RawSyscall6(unix.SYS_EPOLL_CTL, uintptr(l.epoll), uintptr(op), uintptr(fd),
		uintptr(unsafe.Pointer(&event)), 0, 0)
	if errno != 0 {
		return errno
	}
	return nil
}

// rawRead reads from a socket. It uses recv(2), because read(2) goes through the file layer and its position lock,
// which is slower.
func rawRead(fd int, p []byte) (int, syscall.Errno) { return raw(unix.SYS_RECVFROM, fd, p) }

// rawWrite writes to a socket. It uses send(2), for the same reason.
func rawWrite(fd int, p []byte) (int, syscall.Errno) { return raw(unix.SYS_SENDTO, fd, p) }

// rawWriteMore is like rawWrite, but makes the socket hold back a last incomplete segment until the next write or
// rawShutdown.
func rawWriteMore(fd int, p []byte) (int, syscall.Errno) {
	return rawWithFlags(unix.SYS_SENDTO, fd, p, unix.MSG_MORE)
}

// rawShutdown sends FIN. It fails only if the peer is gone, which the next read reports.
func rawShutdown(fd int) {
	_, _, _ = syscall.RawSyscall(unix.SYS_SHUTDOWN, uintptr(fd), unix.SHUT_WR, 0)
}

// rawClose closes a socket. That never blocks, because no socket has a non-zero SO_LINGER timeout.
func rawClose(fd int) { _, _, _ = syscall.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0) }

// rawReadable reports whether a read or accept would succeed. It also returns true if the kernel cannot tell.
func rawReadable(fd int) bool {
	request, now := unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}, unix.Timespec{}
	n, _, errno := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&request)), 1, uintptr(unsafe.Pointer(&now)), 0, 0, 0)
	return n != 0 || errno != 0
}

// raw makes a system call that copies bytes, without informing the Go scheduler. fd must be
// non-blocking.
func raw(call uintptr, fd int, p []byte) (int, syscall.Errno) { return rawWithFlags(call, fd, p, 0) }

func rawWithFlags(call uintptr, fd int, p []byte, flags uintptr) (int, syscall.Errno) {
	p = p[:min(len(p), maxWrite)]
	for {
		n, _, errno := syscall.RawSyscall6(call, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(p))), uintptr(len(p)), flags, 0, 0)
		if errno != unix.EINTR {
			return int(n), errno
		}
	}
}

// rawWrite2 writes a and b with one system call.
func rawWrite2(fd int, a, b []byte) (int, syscall.Errno) {
	b = b[:min(len(b), max(0, maxWrite-len(a)))]
	vector := [2]unix.Iovec{{Base: unsafe.SliceData(a), Len: uint64(len(a))}, {Base: unsafe.SliceData(b), Len: uint64(len(b))}}
	for {
		n, _, errno := syscall.RawSyscall(unix.SYS_WRITEV, uintptr(fd), uintptr(unsafe.Pointer(&vector)), 2)
		if errno != unix.EINTR {
			return int(n), errno
		}
	}
}

// rawSendFile sends n bytes of a file.
func rawSendFile(fd, file int, offset int64, n int) (int, syscall.Errno) {
	for {
		sent, _, errno := syscall.RawSyscall6(unix.SYS_SENDFILE, uintptr(fd), uintptr(file),
			uintptr(unsafe.Pointer(&offset)), uintptr(n), 0, 0)
		if errno != unix.EINTR {
			return max(int(sent), 0), errno
		}
	}
}

// rawUnsent returns how many bytes a TCP socket has accepted and not sent yet, or 0 for other sockets.
func rawUnsent(fd int) int {
	var n int32
	_, _, _ = syscall.RawSyscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCOUTQNSD, uintptr(unsafe.Pointer(&n)))
	return int(n)
}

// rawTCPInfo fills info without allocating. It returns false for a socket that is not TCP.
func rawTCPInfo(fd int, info *unix.TCPInfo) bool {
	size := uint32(unsafe.Sizeof(*info))
	_, _, errno := syscall.RawSyscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.IPPROTO_TCP, unix.TCP_INFO,
		uintptr(unsafe.Pointer(info)), uintptr(unsafe.Pointer(&size)), 0)
	return errno == 0
}

// rawSendBufferRoom returns the free bytes in a socket's send buffer. The kernel's metadata also has to fit in them.
func rawSendBufferRoom(fd int) int {
	var info [unix.SK_MEMINFO_WMEM_QUEUED + 1]uint32
	size := uint32(unsafe.Sizeof(info))
	_, _, _ = syscall.RawSyscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_MEMINFO,
		uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
	return int(info[unix.SK_MEMINFO_SNDBUF]) - int(max(info[unix.SK_MEMINFO_WMEM_QUEUED], info[unix.SK_MEMINFO_WMEM_ALLOC]))
}

// NonBlocking makes sure that fd is non-blocking, because a raw system call that blocks would stall the whole process.
// Even a descriptor that was created non-blocking may need this: any process that shares its open file description can
// clear O_NONBLOCK.
func NonBlocking(fd int) error {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if err != nil {
		return fmt.Errorf("read flags of descriptor %d: %w", fd, err)
	}
	if flags&unix.O_NONBLOCK != 0 {
		return nil
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		return fmt.Errorf("make descriptor %d non-blocking: %w", fd, err)
	}
	return nil
}
