package httpmsg

import (
	"crypto/rand"
	"crypto/sha1"
	"encoding/base64"

	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// WriteFields writes all fields but those that HTTP/2 and HTTP/3 forbid (RFC 9113, section 8.2.2).
func WriteFields(to interface{ Field(name, value string) }, h l7.Header) (dated bool) {
	for i := range h {
		name := h[i].Name
		switch len(name) {
		case 2:
			if httpfield.EqualFold(name, "te") {
				continue
			}
		case 4:
			dated = dated || httpfield.EqualFold(name, "date")
			if httpfield.EqualFold(name, "host") {
				continue
			}
		case 7, 10, 14, 16, 17:
			if hopByHop(name) {
				continue
			}
		}
		to.Field(name, h[i].Value)
	}
	return dated
}

func hopByHop(name string) bool {
	switch httpfield.LowerByte(name[0]) {
	case 'c':
		return httpfield.EqualFold(name, "connection") || httpfield.EqualFold(name, "content-length")
	case 'k':
		return httpfield.EqualFold(name, "keep-alive")
	case 'p':
		return httpfield.EqualFold(name, "proxy-connection")
	case 't':
		return httpfield.EqualFold(name, "transfer-encoding")
	case 'u':
		return httpfield.EqualFold(name, "upgrade")
	}
	return false
}

// TunnelH2 says whether a stream is an open tunnel, has asked to become one, or neither.
type TunnelH2 uint8

const (
	NoTunnel TunnelH2 = iota
	TunnelRequested
	TunnelOpen
)

// WebSocketKey returns a random value for Sec-WebSocket-Key (RFC 6455, section 4.1).
func WebSocketKey() string {
	var b [16]byte
	rand.Read(b[:])
	return base64.StdEncoding.EncodeToString(b[:])
}

// WebSocketAccept returns the Sec-WebSocket-Accept value for a key (RFC 6455, section
// 4.2.2).
func WebSocketAccept(key string) string {
	sum := sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	return base64.StdEncoding.EncodeToString(sum[:])
}

// HeadWeight returns a single size, in bytes, for comparing a request head with a server's limits. Servers limit both
// the whole header list and each field. For example, nginx accepts four fields of 8 KiB, but closes the connection for
// one field of 9 KiB. To reflect both limits, the result is the larger of the list's size and four times the longest
// field.
func HeadWeight(r *l7.Request) int {
	const buffers = 4
	longest := max(len(r.Target), len(r.Host))
	for i := range r.Header {
		longest = max(longest, len(r.Header[i].Name)+len(r.Header[i].Value))
	}
	return max(HeaderListSize(r), buffers*longest)
}

// HeaderListSize estimates the size of a request's header list (RFC 9113, section 6.5.2). It assumes that every
// pseudo-header name is as long as ":path".
func HeaderListSize(r *l7.Request) int {
	const overhead = 32
	n := len(r.Method) + len(r.Scheme) + len(r.Host) + len(r.Target) + 4*(overhead+len(":path"))
	for i := range r.Header {
		n += len(r.Header[i].Name) + len(r.Header[i].Value) + overhead
	}
	return n
}
