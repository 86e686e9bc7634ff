package health

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// maxReply is the most bytes of a datagram that a probe reads.
const maxReply = 1200

// probeUDP sends the datagram of a udp or dns check, and judges the first reply.
func (p prober) probeUDP(ctx context.Context, t Target) (detail string, err error) {
	conn, via, err := p.dialUDP(ctx, t)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	exchange := func(request []byte) ([]byte, error) {
		reply, n := make([]byte, maxReply), 0
		_, err := conn.Write(request)
		if err == nil {
			n, err = conn.Read(reply)
		}
		switch {
		case errors.Is(err, syscall.ECONNREFUSED):
			return nil, closedPortError{}
		case err != nil && ctx.Err() != nil:
			return nil, fmt.Errorf("%w within %v", errNoReply, t.Check.Timeout)
		case err != nil:
			return nil, describeError("udp", err, t.Check.Timeout)
		}
		return reply[:n], nil
	}
	if t.Check.DNS != "" {
		detail, err = probeDNS(exchange, t.Check.DNS)
	} else {
		detail, err = probeDatagram(exchange, t)
	}
	if err != nil {
		return "", fmt.Errorf("%w%s", err, via)
	}
	return detail + via, nil
}

// errNoReply reports an unanswered UDP probe. The backend then counts as down rather than busy, because UDP has no
// handshake to show that a server is there.
var errNoReply = errors.New("no reply")

type closedPortError struct{}

func (closedPortError) Error() string { return "port unreachable" }
func (closedPortError) Unwrap() error { return syscall.ECONNREFUSED }

// dialUDP opens a flow along a service's path to the backend if such a path exists, and a plain socket otherwise. The
// `via` result describes the path, and is appended to the result text.
func (p prober) dialUDP(ctx context.Context, t Target) (conn io.ReadWriteCloser, via string, err error) {
	if to, err := netip.ParseAddrPort(t.address()); err == nil && p.dialPath != nil && !t.Check.Address.IsValid() {
		if conn, via, err := p.dialPath(ctx, t.ID.Pool, to); conn != nil || err != nil {
			return conn, " (" + via + ")", err
		}
	}
	var d net.Dialer
	if t.Bind.IsValid() {
		d.LocalAddr = net.UDPAddrFromAddrPort(netip.AddrPortFrom(t.Bind, 0))
	}
	if conn, err = d.DialContext(ctx, "udp", t.address()); err != nil {
		return nil, "", dialError(err, t.Check.Timeout)
	}
	return conn, "", nil
}

// datagram returns what a udp check sends and expects.
func (t Target) datagram() (send, want []byte) {
	if steps := t.steps(); len(steps) > 0 {
		return steps[0].Bytes()
	}
	return nil, nil
}

func probeDatagram(exchange func([]byte) ([]byte, error), t Target) (detail string, err error) {
	send, want := t.datagram()
	reply, err := exchange(send)
	switch {
	case len(want) == 0 && (err == nil || errors.Is(err, errNoReply)):
		return "not refused", nil
	case err != nil:
		return "", err
	case !bytes.Contains(reply, want):
		return "", refusedError{fmt.Errorf("received %d bytes without the text that the check expects", len(reply)), api.Declined}
	}
	return "received what the check expects", nil
}

// probeDNS sends a recursive query for a name's A records. The name must exist, but need not have such a record.
func probeDNS(exchange func([]byte) ([]byte, error), name string) (detail string, err error) {
	question := dnsmessage.Question{Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}
	question.Name, err = dnsmessage.NewName(strings.TrimSuffix(name, ".") + ".")
	if err != nil {
		return "", err
	}
	query := dnsmessage.Message{
		Header: dnsmessage.Header{ID: uint16(rand.Uint32()), RecursionDesired: true}, Questions: []dnsmessage.Question{question},
	}
	request, err := query.Pack()
	if err != nil {
		return "", err
	}
	reply, err := exchange(request)
	if err != nil {
		return "", err
	}
	switch h, err := new(dnsmessage.Parser).Start(reply); {
	case err != nil || !h.Response || h.ID != query.ID:
		return "", fmt.Errorf("received %d bytes that are not a response to the query", len(reply))
	case h.RCode != dnsmessage.RCodeSuccess:
		code, named := responseCodes[h.RCode]
		if !named {
			code = fmt.Sprint("response code ", uint16(h.RCode))
		}
		return "", refusedError{fmt.Errorf("%s for %s", code, name), api.Declined}
	}
	return "NOERROR", nil
}

var responseCodes = map[dnsmessage.RCode]string{
	dnsmessage.RCodeServerFailure: "SERVFAIL", dnsmessage.RCodeNameError: "NXDOMAIN", dnsmessage.RCodeRefused: "REFUSED",
}

// icmpPause is for UDP checks that treat silence as success. A closed port normally causes an ICMP "port unreachable".
// But Linux sends only one such message per second to each address, so a closed port can also be silent. After such a
// message, silence therefore does not count as success until icmpPause has passed.
const icmpPause = 5 * time.Second

// passesBySilence reports whether a probe succeeds if the datagram gets no reply.
func (t Target) passesBySilence() bool {
	if t.isPath() {
		return t.Path.VIP.Protocol == terms.UDP
	}
	_, want := t.datagram()
	return t.Check.UDP && len(want) == 0
}
