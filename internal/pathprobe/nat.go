package pathprobe

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// The probes of a NAT service go to the backend's own address. They use ordinary sockets, so that the kernel selects
// source ports that neither a NAT flow nor a proxied connection has.

// probeNAT tests a backend by the same rules as a probe of another service: a TCP port must accept a SYN, a UDP port
// must not reject an empty datagram, and the host must reply.
func (p *Prober) probeNAT(ctx context.Context, path steering.BackendPath) (detail string, err error) {
	probe := pathProbe{BackendPath: path}
	switch {
	case probe.needsListener():
		err = sendSYN(ctx, path.Backend)
	case !probe.sendsDatagram():
		err = awaitHost(ctx, path.Backend)
	case p.refusals.holds(path, time.Now()):
		err = unix.ECONNREFUSED
	default:
		err = probeUDPPort(ctx, path.Backend)
		p.refusals.record(path, errors.Is(err, unix.ECONNREFUSED), time.Now())
	}
	switch {
	case err == nil:
		return path.Replied(), nil
	case errors.Is(err, unix.ECONNREFUSED):
		return "", fmt.Errorf("%w: the server must listen on %s", unix.ECONNREFUSED, path.Backend)
	case path.VIP.Protocol == terms.UDP || path.VIP.Port == 0:
		return "", fmt.Errorf("no reply to a ping or a SYN: %w", err)
	}
	return "", fmt.Errorf("no reply to a SYN: %w", err)
}

// sendSYN waits for the reply to a SYN, and answers it with a reset. Without TCP_QUICKACK, Linux delays the last ACK of
// the handshake by 200 ms, so the reset comes first and the server accepts no connection.
func sendSYN(ctx context.Context, to netip.AddrPort) error {
	dialer := net.Dialer{KeepAlive: -1, Control: func(_, _ string, c syscall.RawConn) error {
		var failed error
		err := c.Control(func(fd uintptr) {
			failed = errors.Join(unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0),
				unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
		})
		return cmp.Or(err, failed)
	}}
	conn, err := dialer.DialContext(ctx, "tcp", to.String())
	if err != nil {
		return err
	}
	return conn.Close()
}

// probeUDPPort returns ECONNREFUSED if the port is closed, and another error if its host is silent.
func probeUDPPort(ctx context.Context, to netip.AddrPort) error {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := conn.Write(nil); err != nil {
		return err
	}
	silent := awaitHost(ctx, to)
	if err := conn.SetReadDeadline(time.Now().Add(refusalDelay)); err != nil {
		return err
	}
	if _, _, err := conn.ReadFrom(make([]byte, 1)); err == nil || errors.Is(err, unix.ECONNREFUSED) {
		return err
	}
	return silent
}

// awaitHost waits for any reply to a ping or a SYN. It sends both, because a firewall may allow only one of them.
func awaitHost(ctx context.Context, to netip.AddrPort) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var pinging sync.WaitGroup
	var pinged bool
	pinging.Go(func() {
		pinged = ping(ctx, to.Addr()) == nil
		if pinged {
			stop()
		}
	})
	err := sendSYN(ctx, to)
	answered := err == nil || errors.Is(err, unix.ECONNREFUSED)
	if answered {
		stop()
	}
	pinging.Wait()
	if pinged || answered {
		return nil
	}
	return err
}

// ping sends an echo request, and waits for any echo reply from that host. The sequence number is 1, because Linux gives a
// reply that has only zeros a wrong checksum, and stateful firewalls drop that.
func ping(ctx context.Context, to netip.Addr) error {
	network, request, reply := "ip6:58", []byte{128, 7: 1}, byte(129) // the kernel computes the checksum of ICMPv6
	if to.Is4() {
		network, request[0], reply = "ip4:1", 8, 0
		binary.BigEndian.PutUint16(request[2:], ippacket.Checksum(request))
	}
	conn, err := net.DialIP(network, nil, &net.IPAddr{IP: to.AsSlice()})
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, err = conn.Write(request)
	for message := make([]byte, replyBytes); err == nil; {
		var n int
		n, _, err = conn.ReadFrom(message)
		if n > 0 && message[0] == reply {
			return nil
		}
	}
	return err
}
