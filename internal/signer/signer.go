// Package signer is the protocol between a worker and lbd-signer, the helper process that makes RSA signatures with the
// host's libcrypto. Each event loop has its own stream socket to the helper, and gets the replies in the order of its requests.
//
// A message begins with its length, in two bytes. A reply is a signature, or is empty if the helper could not sign.
package signer

import (
	"crypto"
	"encoding/binary"
	"errors"
	"time"
)

const (
	// Ready is the line that the helper prints once it is confined. Any other line is an error. Change the number with the
	// protocol, because a host may have programs of different versions.
	Ready = "lbd-signer 1 is ready"
	// FirstSocket is the helper's descriptor for the first loop. The others follow. Descriptor 3 is the binary.
	FirstSocket = 4
	// MaxKeys is how many keys the helper holds for each socket. A key takes up to 10 KiB there.
	MaxKeys = 512
	// MaxKeyBits keeps every message below 64 KiB.
	MaxKeyBits = 8192
	// IdleTimeout is how long the helper runs without a request.
	IdleTimeout = 10 * time.Minute
)

// Request asks for one signature.
type Request struct {
	Slot   int         // where the helper holds the key; below MaxKeys
	Hash   crypto.Hash // see Supports
	PSS    bool        // RSASSA-PSS with a salt as long as the digest; otherwise PKCS #1 v1.5
	Digest []byte
	Key    []byte // if not empty, a private key in PKCS #1 that replaces the key in the slot
}

// Supports reports whether the helper signs digests of this hash.
func Supports(h crypto.Hash) bool {
	return h == crypto.SHA256 || h == crypto.SHA384 || h == crypto.SHA512
}

// Append encodes r as a message.
func (r Request) Append(b []byte) []byte {
	var pss byte
	if r.PSS {
		pss = 1
	}
	b = binary.BigEndian.AppendUint16(b, uint16(requestHead+len(r.Digest)+len(r.Key)))
	b = append(binary.BigEndian.AppendUint16(b, uint16(r.Slot)), byte(r.Hash), pss)
	return append(append(b, r.Digest...), r.Key...)
}

const lengthSize, requestHead = 2, 4

var errMalformed = errors.New("malformed request")

// ParseRequest decodes a result of Cut. The request refers to the memory of b.
func ParseRequest(b []byte) (Request, error) {
	if len(b) < requestHead {
		return Request{}, errMalformed
	}
	r, rest := Request{Slot: int(binary.BigEndian.Uint16(b)), Hash: crypto.Hash(b[2]), PSS: b[3] == 1}, b[requestHead:]
	if r.Slot >= MaxKeys || !Supports(r.Hash) || len(rest) < r.Hash.Size() {
		return Request{}, errMalformed
	}
	r.Digest, r.Key = rest[:r.Hash.Size()], rest[r.Hash.Size():]
	return r, nil
}

// AppendReply encodes a signature as a message.
func AppendReply(b, signature []byte) []byte {
	return append(binary.BigEndian.AppendUint16(b, uint16(len(signature))), signature...)
}

// Cut returns the content of the first message in b, if that message is complete.
func Cut(b []byte) (content, rest []byte, found bool) {
	if len(b) < lengthSize {
		return nil, b, false
	}
	end := lengthSize + int(binary.BigEndian.Uint16(b))
	if len(b) < end {
		return nil, b, false
	}
	return b[lengthSize:end], b[end:], true
}
