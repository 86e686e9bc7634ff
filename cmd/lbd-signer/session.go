package main

import (
	"io"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/signer"
)

// session serves one event loop of the worker.
type session struct {
	library *libcrypto
	socket  int          // blocks
	isUsed  *atomic.Bool // set by each request
	keys    [signer.MaxKeys]key
}

// serve answers requests until the socket fails. It returns io.EOF if the worker has closed the socket.
func (s *session) serve() error {
	var input, output []byte
	for {
		content, rest, found := signer.Cut(input)
		if !found {
			var err error
			if input, err = s.read(input); err != nil {
				return err
			}
			continue
		}
		r, err := signer.ParseRequest(content)
		if err != nil {
			return err
		}
		s.isUsed.Store(true)
		output = signer.AppendReply(output[:0], s.sign(r))
		if err := s.write(output); err != nil {
			return err
		}
		input = append(input[:0], rest...)
	}
}

// sign returns nil if the library rejects the key or the request.
func (s *session) sign(r signer.Request) []byte {
	k := &s.keys[r.Slot]
	if len(r.Key) > 0 {
		s.library.replace(k, r.Key)
	}
	return s.library.sign(k, r.Digest, scheme{r.Hash, r.PSS})
}

// read appends input to b.
func (s *session) read(b []byte) ([]byte, error) {
	s.linger()
	b = slices.Grow(b, 4<<10)
	n, err := unix.Read(s.socket, b[len(b):cap(b)])
	switch {
	case err == unix.EINTR:
		return b, nil
	case err != nil:
		return nil, os.NewSyscallError("read", err)
	case n == 0:
		return nil, io.EOF
	}
	return b[:len(b)+n], nil
}

// linger waits briefly for input, without telling the runtime. After a call that the runtime knows to have blocked, its
// monitor thread wakes up 60 times, which costs as much as a signature. The runtime can still interrupt the wait by a signal.
func (s *session) linger() {
	poll, left := unix.PollFd{Fd: int32(s.socket), Events: unix.POLLIN}, unix.NsecToTimespec(int64(50*time.Millisecond))
	for { // the kernel reduces left
		_, _, errno := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&poll)), 1, uintptr(unsafe.Pointer(&left)), 0, 0, 0)
		if errno != unix.EINTR {
			return
		}
		runtime.Gosched() // the collector may be waiting for this thread
	}
}

func (s *session) write(b []byte) error {
	for len(b) > 0 {
		n, err := unix.Write(s.socket, b)
		if err != nil && err != unix.EINTR {
			return os.NewSyscallError("write", err)
		}
		b = b[max(n, 0):]
	}
	return nil
}
