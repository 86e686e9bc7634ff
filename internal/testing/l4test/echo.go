package l4test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"
)

// labelSize is the size of the text with both addresses that an echo server sends.
const labelSize = 100

func label(server, client net.Addr) []byte {
	return fmt.Appendf(nil, "%-*s", labelSize, fmt.Sprint(server, " ", client))
}

// ServeEcho echoes TCP and UDP at an address of the namespace, for an Echo, until stop is called.
func (ns *Namespace) ServeEcho(at netip.AddrPort) (stop func(), err error) {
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
			go func() {
				defer c.Close()
				received := struct{ io.Reader }{c} // without splice and its pipes
				_, _ = io.Copy(c, io.MultiReader(bytes.NewReader(label(c.LocalAddr(), c.RemoteAddr())), received))
			}()
		}
	}()
	go func() {
		b := make([]byte, 64<<10)
		for n, from, err := p.ReadFrom(b); err == nil; n, from, err = p.ReadFrom(b) {
			_, _ = p.WriteTo(append(label(p.LocalAddr(), from), b[:n]...), from) // the client of the test notices the loss
		}
	}()
	return func() { l.Close(); p.Close() }, nil
}

// An Echo is a TCP connection or UDP flow to ServeEcho.
type Echo struct {
	net.Conn
	Server, Source netip.AddrPort // as the server received them at the last Exchange
}

// ErrMoved reports that a UDP flow has another server or source address than before.
var ErrMoved = errors.New("the flow moved")

// DialEcho opens a flow; network is tcp or udp.
func (ns *Namespace) DialEcho(network string, to netip.AddrPort, timeout time.Duration) (*Echo, error) {
	e := new(Echo)
	return e, ns.Do(func() (err error) {
		e.Conn, err = net.DialTimeout(network, to.String(), timeout)
		return err
	})
}

// Exchange sends random bytes once, and verifies their echo. They must fit into the socket buffers.
func (e *Echo) Exchange(size int, timeout time.Duration) error {
	sent, head := make([]byte, size), 0
	rand.Read(sent)
	if _, udp := e.Conn.(*net.UDPConn); udp || !e.Server.IsValid() {
		head = labelSize
	}
	got := make([]byte, head+size)
	e.SetDeadline(time.Now().Add(timeout))
	if _, err := e.Write(sent); err != nil {
		return err
	}
	if _, err := io.ReadFull(e, got); err != nil {
		return err
	}
	if !bytes.Equal(got[head:], sent) {
		return errors.New("the echo differs")
	}
	if head == 0 {
		return nil
	}
	before := *e
	server, source, _ := bytes.Cut(bytes.TrimSpace(got[:head]), []byte(" "))
	err := errors.Join(e.Server.UnmarshalText(server), e.Source.UnmarshalText(source))
	if err == nil && before.Server.IsValid() && before != *e {
		err = fmt.Errorf("%w from %s > %s to %s > %s", ErrMoved, before.Source, before.Server, e.Source, e.Server)
	}
	return err
}
