package l7

import (
	"crypto/rand"
	"crypto/sha1"
	"encoding/base64"
)

// writeFields writes all fields but those that HTTP/2 and HTTP/3 forbid (RFC 9113, section 8.2.2).
func writeFields(to interface{ Field(name, value string) }, h Header) (dated bool) {
	for i := range h {
		name := h[i].Name
		switch len(name) {
		case 2:
			if equalFold(name, "te") {
				continue
			}
		case 4:
			dated = dated || equalFold(name, "date")
			if equalFold(name, "host") {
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
	switch lowerByte(name[0]) {
	case 'c':
		return equalFold(name, "connection") || equalFold(name, "content-length")
	case 'k':
		return equalFold(name, "keep-alive")
	case 'p':
		return equalFold(name, "proxy-connection")
	case 't':
		return equalFold(name, "transfer-encoding")
	case 'u':
		return equalFold(name, "upgrade")
	}
	return false
}

// tunnelH2 is the state of a stream that is or becomes a tunnel.
type tunnelH2 uint8

const (
	noTunnel tunnelH2 = iota
	tunnelRequested
	tunnelOpen
)

func webSocketKey() string {
	var b [16]byte
	rand.Read(b[:])
	return base64.StdEncoding.EncodeToString(b[:])
}

// webSocketAccept returns the Sec-WebSocket-Accept value for a key (RFC 6455, section
// 4.2.2).
func webSocketAccept(key string) string {
	sum := sha1.Sum([]byte(key + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	return base64.StdEncoding.EncodeToString(sum[:])
}
