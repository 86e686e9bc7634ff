package l4test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"time"
)

// labelSize is the size of the text with both addresses that an echo server sends.
const labelSize = 100

func label(server, client string) []byte {
	return fmt.Appendf(nil, "%-*s", labelSize, server+" "+client)
}

// ServeEcho echoes TCP and UDP at an address of the namespace, for an Echo, until stop is called.
func (ns *Namespace) ServeEcho(at netip.AddrPort) (stop func(), err error) {
	return ns.ServeEchoAs(netip.Addr{}, at)
}

// ServeEchoAs is ServeEcho for a backend that reports its own address as the Server, because all backends of a service
// with direct return receive at the same VIP.
func (ns *Namespace) ServeEchoAs(own netip.Addr, at netip.AddrPort) (stop func(), err error) {
	server := func(local net.Addr) string {
		if own.IsValid() {
			return netip.AddrPortFrom(own, at.Port()).String()
		}
		return local.String()
	}
	var l net.Listener
	var p net.PacketConn
	err = ns.Do(func() (err error) {
		if l, err = net.Listen("tcp", at.String()); err != nil {
			return err
		}
		if p, err = net.ListenPacket("udp", at.String()); err != nil {
			l.Close()
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go EchoStream(c, server(c.LocalAddr()), c.RemoteAddr().String())
		}
	}()
	_ = p.(*net.UDPConn).SetReadBuffer(4 << 20) // hundreds of flows share the socket
	go func() {
		b := make([]byte, 64<<10)
		for n, from, err := p.ReadFrom(b); err == nil; n, from, err = p.ReadFrom(b) {
			_, _ = p.WriteTo(append(label(server(p.LocalAddr()), from.String()), b[:n]...), from) // the client of the test notices the loss
		}
	}()
	return func() { l.Close(); p.Close() }, nil
}

// EchoStream serves one Echo on a stream between these addresses, and closes the stream.
func EchoStream(c io.ReadWriteCloser, server, client string) {
	defer c.Close()
	if _, err := c.Write(label(server, client)); err == nil {
		// A server may have thousands of streams, so it avoids splice with its pipes.
		_, _ = io.Copy(struct{ io.Writer }{c}, struct{ io.Reader }{c})
	}
}

// An Echo is a TCP connection or UDP flow to ServeEcho.
type Echo struct {
	net.Conn
	Server, Source netip.AddrPort // as the server received them at the first Exchange

	// If Repeat is set, UDP sends a datagram again after this long without its echo, as real protocols do.
	Repeat   time.Duration
	Repeated int // counts those datagrams
}

// ErrMoved reports that a UDP flow has another server or source address than before.
var ErrMoved = errors.New("the flow moved")

// ErrDiffers reports that other bytes came back than were sent.
var ErrDiffers = errors.New("the echo differs")

// DialEcho opens a flow; network is tcp or udp.
func (ns *Namespace) DialEcho(network string, to netip.AddrPort, timeout time.Duration) (*Echo, error) {
	e := new(Echo)
	return e, ns.Do(func() (err error) {
		e.Conn, err = net.DialTimeout(network, to.String(), timeout)
		return err
	})
}

// Exchange sends random bytes, and verifies their echo. They must fit into the socket buffers.
func (e *Echo) Exchange(size int, timeout time.Duration) error {
	sent, head := make([]byte, size), 0
	rand.Read(sent)
	_, udp := e.Conn.(*net.UDPConn)
	if udp || !e.Server.IsValid() {
		head = labelSize
	}
	got, send := make([]byte, head+size), e.sendOnce
	if udp && e.Repeat > 0 {
		send = e.sendRepeatedly
	}
	if err := send(sent, got, timeout); err != nil {
		return err
	}
	if !bytes.Equal(got[head:], sent) {
		return ErrDiffers
	}
	if head == 0 {
		return nil
	}
	var server, source netip.AddrPort
	first, second, _ := bytes.Cut(bytes.TrimSpace(got[:head]), []byte(" "))
	if err := errors.Join(server.UnmarshalText(first), source.UnmarshalText(second)); err != nil {
		return fmt.Errorf("%w: %w", ErrDiffers, err)
	}
	if e.Server.IsValid() && (server != e.Server || source != e.Source) {
		return fmt.Errorf("%w from %s > %s to %s > %s", ErrMoved, e.Source, e.Server, source, server)
	}
	e.Server, e.Source = server, source
	return nil
}

func (e *Echo) sendOnce(sent, got []byte, timeout time.Duration) error {
	e.SetDeadline(time.Now().Add(timeout))
	if _, err := e.Write(sent); err != nil {
		return err
	}
	_, err := io.ReadFull(e, got)
	return err
}

// sendRepeatedly skips the echoes of earlier datagrams, which would show a move only after its cause has ended.
func (e *Echo) sendRepeatedly(sent, got []byte, timeout time.Duration) error {
	for deadline := time.Now().Add(timeout); ; e.Repeated++ {
		err := e.sendOnce(sent, got, min(e.Repeat, time.Until(deadline)))
		for err == nil && !bytes.HasSuffix(got, sent) {
			_, err = io.ReadFull(e, got)
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Now().After(deadline) {
			return err
		}
	}
}
