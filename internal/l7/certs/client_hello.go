package certs

import (
	"errors"

	"golang.org/x/crypto/cryptobyte"
)

// MaxHello is the most bytes that a client may send to complete its ClientHello. For comparison, a ClientHello with
// post-quantum keys has about 1,800 bytes, and arrives in two TCP segments.
const MaxHello = 16 << 10

var (
	errNoHello    = errors.New("the connection does not begin with a TLS ClientHello")
	ErrLongHello  = errors.New("the ClientHello is too long")
	ErrShortHello = errors.New("the ClientHello is not complete") // more bytes may complete it
)

// Values of the TLS record and handshake protocols (RFC 8446).
const (
	RecordHeader    = 5
	RecordHandshake = 22
	messageHeader   = 4
	messageHello    = 1
	extensionNames  = 0 // server_name (RFC 6066, section 3)
	nameTypeHost    = 0
)

// HelloServerName returns the server name (SNI) from the ClientHello at the start of b, or "" if the client sent none.
// After ErrShortHello, call it again with more bytes.
func HelloServerName(b []byte) (string, error) {
	message, err := helloMessage(b)
	if err != nil {
		return "", err
	}
	var skipped, extensions cryptobyte.String
	if !message.Skip(2+32) || // version and random
		!message.ReadUint8LengthPrefixed(&skipped) || // session ID
		!message.ReadUint16LengthPrefixed(&skipped) || // cipher suites
		!message.ReadUint8LengthPrefixed(&skipped) { // compression methods
		return "", errNoHello
	}
	if message.Empty() {
		return "", nil
	}
	if !message.ReadUint16LengthPrefixed(&extensions) {
		return "", errNoHello
	}
	for !extensions.Empty() {
		var kind uint16
		var data cryptobyte.String
		if !extensions.ReadUint16(&kind) || !extensions.ReadUint16LengthPrefixed(&data) {
			return "", errNoHello
		}
		if kind == extensionNames {
			return hostName(data)
		}
	}
	return "", nil
}

func hostName(extension cryptobyte.String) (string, error) {
	var names cryptobyte.String
	if !extension.ReadUint16LengthPrefixed(&names) {
		return "", errNoHello
	}
	for !names.Empty() {
		var kind uint8
		var name cryptobyte.String
		if !names.ReadUint8(&kind) || !names.ReadUint16LengthPrefixed(&name) {
			return "", errNoHello
		}
		if kind == nameTypeHost {
			return string(name), nil
		}
	}
	return "", nil
}

// helloMessage returns the body of a ClientHello without the headers of its records. A client
// may divide it into records of any size.
func helloMessage(b []byte) (cryptobyte.String, error) {
	var message []byte
	for {
		if len(b) > 0 && b[0] != RecordHandshake || len(b) > 1 && b[1] != 3 {
			return nil, errNoHello
		}
		if len(b) < RecordHeader {
			return nil, ErrShortHello
		}
		end := RecordHeader + int(b[3])<<8 + int(b[4])
		switch {
		case end == RecordHeader:
			return nil, errNoHello
		case end > RecordHeader+MaxHello:
			return nil, ErrLongHello
		case len(b) < end:
			return nil, ErrShortHello
		}
		if message == nil {
			message = b[RecordHeader:end:end] // without a copy, as there is usually one record
		} else {
			message = append(message, b[RecordHeader:end]...)
		}
		b = b[end:]
		if len(message) < messageHeader {
			continue
		}
		if message[0] != messageHello {
			return nil, errNoHello
		}
		length := messageHeader + int(message[1])<<16 + int(message[2])<<8 + int(message[3])
		if length > MaxHello {
			return nil, ErrLongHello
		}
		if len(message) >= length {
			return message[messageHeader:length], nil
		}
	}
}
