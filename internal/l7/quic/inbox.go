package quic

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// inbox receives the packets that siblings forward. It is a Unix socket whose abstract name contains the sibling's
// number. The kernel frees that name when the process ends. So workers can use these names to claim a free number, find
// each other and detect a crash, all without the supervisor.
type inbox struct {
	siblings siblings
	number   uint16 // the socket number that connection IDs carry
	listener *net.UnixListener
	// marker tells siblings that this UDP socket accepts new connections. It is a Unix socket that is bound only as
	// long as that is true, so a sibling just checks whether its name exists.
	marker  net.PacketConn
	packets chan packet
	arrived func() // called for each packet
	end     context.CancelFunc
	running sync.WaitGroup
}

const (
	maxSiblings  = 1024    // sockets per address, including old workers' sockets
	inboxLength  = 256     // packets
	maxForwarded = 2 << 10 // bytes per message; more than the longest packet that quic-go reads
	linkBuffer   = 1 << 20 // bytes on the way to one sibling, if net.core.wmem_max permits it
	acceptPause  = 100 * time.Millisecond
)

// openInbox opens the inbox with the lowest free number.
func openInbox(s siblings, arrived func()) (*inbox, error) {
	in := &inbox{siblings: s, packets: make(chan packet, inboxLength), arrived: arrived}
	err := in.bind()
	for errors.Is(err, unix.EADDRINUSE) && in.number < maxSiblings-1 {
		in.number++
		err = in.bind()
	}
	if err != nil {
		return nil, fmt.Errorf("open a Unix socket for the packets that other workers receive: %w", err)
	}
	var ctx context.Context
	ctx, in.end = context.WithCancel(context.Background())
	in.running.Go(func() { in.runAccept(ctx) })
	return in, nil
}

func (in *inbox) bind() (err error) {
	in.listener, err = net.ListenUnix("unixpacket", &net.UnixAddr{Name: in.siblings.inboxName(in.number)})
	if err != nil {
		return err
	}
	in.marker, err = net.ListenPacket("unixgram", in.siblings.markerName(in.number))
	if err != nil {
		in.listener.Close()
	}
	return err
}

func (in *inbox) runAccept(ctx context.Context) {
	for ctx.Err() == nil {
		link, err := in.listener.AcceptUnix()
		if err == nil {
			in.running.Go(func() { in.runLink(ctx, link) })
		} else if ctx.Err() == nil { // out of file descriptors, so wait before retrying
			time.Sleep(acceptPause)
		}
	}
}

// runLink receives the packets of one sibling.
func (in *inbox) runLink(ctx context.Context, link *net.UnixConn) {
	defer link.Close()
	// Unblock the read when ctx ends. CloseRead can fail only if the link is already closed.
	defer context.AfterFunc(ctx, func() { _ = link.CloseRead() })()
	raw, err := link.SyscallConn()
	if err != nil || raw.Control(func(fd uintptr) { err = checkUser(int(fd)) }) != nil || err != nil {
		return
	}
	for buffer := make([]byte, maxForwarded); ; {
		n, err := link.Read(buffer)
		if err != nil {
			return
		}
		p, ok := parsePacket(bytes.Clone(buffer[:n]))
		if !ok {
			return
		}
		select {
		case in.packets <- p:
			in.arrived()
		case <-ctx.Done():
		}
	}
}

func (in *inbox) close() {
	in.end()
	in.marker.Close()
	in.listener.Close()
	in.running.Wait()
}

// checkUser fails if the process at the other end of a Unix socket runs as a different user. Anyone can connect to an
// abstract socket. Without this check, any local user could inject packets with forged source addresses.
func checkUser(fd int) error {
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err == nil && int(peer.Uid) != os.Geteuid() {
		return os.ErrPermission
	}
	return err
}

// appendTo appends the message for an inbox: the source, the length of the control messages (4
// bytes), the control messages, and the payload. Workers of different versions exchange it during upgrades.
func (p packet) appendTo(b []byte) []byte {
	b = append(append(b, p.from[:]...), byte(len(p.control)), 0, 0, 0)
	return append(append(b, p.control...), p.data...)
}

func parsePacket(b []byte) (packet, bool) {
	const head = len(sockaddr{}) + 4
	if len(b) < head || len(b) < head+int(b[head-4]) {
		return packet{}, false
	}
	end := head + int(b[head-4])
	return packet{sockaddr(b), b[head:end], b[end:]}, true
}

// siblings identifies a group of sockets by the UDP address that they share.
type siblings string

func (s siblings) inboxName(number uint16) string { return fmt.Sprintf("@lbd/quic/%s/%d", s, number) }

func (s siblings) markerName(number uint16) string { return s.inboxName(number) + "/accepts" }

// dial connects to an inbox. It fails with ECONNREFUSED if no socket has that number.
func (s siblings) dial(number uint16) (int, error) {
	fd, err := connectUnix(unix.SOCK_SEQPACKET, s.inboxName(number))
	if err != nil {
		return -1, err
	}
	if err := checkUser(fd); err != nil {
		unix.Close(fd)
		return -1, err
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, linkBuffer) // it never fails, but may set less
	return fd, nil
}

// accepting returns the numbers of the sockets that accept new connections. It skips those of other Unix users.
func (s siblings) accepting() (numbers []uint16) {
	for number := range uint16(maxSiblings) {
		if !s.accepts(number) {
			continue
		}
		if fd, err := s.dial(number); err == nil {
			unix.Close(fd)
			numbers = append(numbers, number)
		}
	}
	return numbers
}

func (s siblings) accepts(number uint16) bool {
	fd, err := connectUnix(unix.SOCK_DGRAM, s.markerName(number))
	if err == nil {
		unix.Close(fd)
	}
	return err == nil
}

func connectUnix(kind int, name string) (int, error) {
	fd, err := unix.Socket(unix.AF_UNIX, kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, err
	}
	if err := unix.Connect(fd, &unix.SockaddrUnix{Name: name}); err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}
