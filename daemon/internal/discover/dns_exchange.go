package discover

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/miekg/dns"
)

// udpSize is the EDNS buffer size, chosen so that no network fragments the message.
const udpSize = 1232

// errTruncated reports a truncated UDP response.
var errTruncated = errors.New("the response over UDP is truncated")

// exchange queries one server over UDP, and again over TCP if the response may lack records. If the server does not
// support EDNS, the query is repeated without EDNS.
func exchange(ctx context.Context, server, full string, kind uint16) (*dns.Msg, error) {
	question := new(dns.Msg).SetQuestion(full, kind)
	question.SetEdns0(udpSize, false)
	reply, size, err := overUDP(ctx, server, question)
	if err == nil && reply.Rcode == dns.RcodeFormatError {
		question.Extra = nil
		reply, size, err = overUDP(ctx, server, question)
	}
	switch {
	case errors.Is(err, errTruncated):
		if reply, err = overTCP(ctx, server, question); err != nil {
			return nil, fmt.Errorf("%w, and TCP fails: %w", errTruncated, err)
		}
	case err == nil && isNearlyFull(reply, size):
		if whole, err := overTCP(ctx, server, question); err == nil && whole.Rcode == dns.RcodeSuccess {
			return whole, nil
		}
	}
	return reply, err
}

// isNearlyFull reports whether a UDP response of `size` bytes is close to the size limit. If so, the server may have
// left out records without setting the TC (truncated) bit. RFC 2181, section 9, allows that for additional records, and
// some servers do it for other records too.
func isNearlyFull(reply *dns.Msg, size int) bool {
	limit := dns.MinMsgSize
	if o := reply.IsEdns0(); o != nil {
		limit = min(max(int(o.UDPSize()), dns.MinMsgSize), udpSize)
	}
	return size > limit*3/4
}

// overUDP returns a response and the response's size in bytes. The error is errTruncated if the response has the TC
// bit, ends within a record, or has fewer records than its header announces.
func overUDP(ctx context.Context, server string, question *dns.Msg) (*dns.Msg, int, error) {
	ctx, cancel := context.WithTimeout(ctx, tryTime)
	defer cancel()
	conn, err := (&dns.Client{Net: "udp"}).DialContext(ctx, server)
	if err != nil {
		return nil, 0, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	conn.UDPSize = dns.DefaultMsgSize // use a larger read buffer, because some servers send more than udpSize
	if err := conn.WriteMsg(question); err != nil {
		return nil, 0, err
	}
	for {
		var h dns.Header
		raw, err := conn.ReadMsgHeader(&h)
		if err != nil {
			return nil, 0, err
		}
		if h.Id != question.Id {
			continue
		}
		reply := new(dns.Msg)
		if reply.Unpack(raw) != nil || reply.Truncated || len(reply.Answer) < int(h.Ancount) || len(reply.Extra) < int(h.Arcount) {
			return nil, 0, errTruncated
		}
		return reply, len(raw), checkQuestion(reply, question)
	}
}

func overTCP(ctx context.Context, server string, question *dns.Msg) (*dns.Msg, error) {
	reply, _, err := (&dns.Client{Net: "tcp", Timeout: tryTime}).ExchangeContext(ctx, question, server)
	if err != nil {
		return nil, err
	}
	return reply, checkQuestion(reply, question)
}

func checkQuestion(reply, question *dns.Msg) error {
	if len(reply.Question) == 0 {
		return nil
	}
	if a, b := reply.Question[0], question.Question[0]; !strings.EqualFold(a.Name, b.Name) || a.Qtype != b.Qtype || a.Qclass != b.Qclass {
		return errors.New("the response is for another query")
	}
	return nil
}
