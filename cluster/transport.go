package cluster

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cirque-lb/lb/internal/netdev"
)

const (
	receiveBuffer = 2 << 20                // bytes of datagrams; the kernel may grant less
	errorPause    = 100 * time.Millisecond // pause after a socket error, such as running out of descriptors
)

// transport owns the gossip sockets. It replaces memberlist's own transport, which cannot mark its packets as network
// control traffic.
type transport struct {
	tcp     net.Listener
	udp     *net.UDPConn
	packets chan *memberlist.Packet
	streams chan net.Conn
	stop    context.CancelFunc
	readers sync.WaitGroup
}

func markAsControl(_, _ string, c syscall.RawConn) error { return c.Control(netdev.MarkAsControl) }

// listen binds the same port for TCP and UDP, and returns the transport and the port number.
func listen(bind netip.AddrPort) (*transport, int, error) {
	config := net.ListenConfig{Control: markAsControl}
	config.SetMultipathTCP(false)
	tcp, err := config.Listen(context.Background(), "tcp", bind.String())
	if err != nil {
		return nil, 0, err
	}
	port := tcp.Addr().(*net.TCPAddr).Port
	udp, err := config.ListenPacket(context.Background(), "udp", netip.AddrPortFrom(bind.Addr(), uint16(port)).String())
	if err != nil {
		return nil, 0, errors.Join(err, tcp.Close())
	}
	ctx, stop := context.WithCancel(context.Background())
	t := &transport{tcp: tcp, udp: udp.(*net.UDPConn), packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), stop: stop}
	_ = t.udp.SetReadBuffer(receiveBuffer)
	t.readers.Go(func() { t.runAccept(ctx) })
	t.readers.Go(func() { t.runReceive(ctx) })
	return t, port, nil
}

func (t *transport) runAccept(ctx context.Context) {
	for {
		conn, err := t.tcp.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(errorPause)
			continue
		}
		select {
		case t.streams <- conn:
		case <-ctx.Done():
			conn.Close()
		}
	}
}

func (t *transport) runReceive(ctx context.Context) {
	b := make([]byte, 1<<16)
	for ctx.Err() == nil {
		n, from, err := t.udp.ReadFrom(b)
		if err != nil || n == 0 {
			continue
		}
		select {
		case t.packets <- &memberlist.Packet{Buf: bytes.Clone(b[:n]), From: from, Timestamp: time.Now()}:
		case <-ctx.Done():
		}
	}
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

func (t *transport) FinalAdvertiseAddr(ip string, port int) (net.IP, int, error) {
	address, err := netip.ParseAddr(ip)
	return address.Unmap().AsSlice(), port, err
}

func (t *transport) WriteTo(b []byte, to string) (time.Time, error) {
	address, err := netip.ParseAddrPort(to)
	if err == nil {
		_, err = t.udp.WriteToUDPAddrPort(b, address)
	}
	return time.Now(), err
}

func (t *transport) WriteToAddress(b []byte, to memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, to.Addr)
}

func (t *transport) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	return (&net.Dialer{Timeout: timeout, Control: markAsControl}).Dial("tcp", to)
}

func (t *transport) DialAddressTimeout(to memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return t.DialTimeout(to.Addr, timeout)
}

func (t *transport) Shutdown() error {
	t.stop()
	defer t.readers.Wait()
	return errors.Join(t.tcp.Close(), t.udp.Close())
}
