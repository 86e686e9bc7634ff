// Package quicid makes the connection IDs of QUIC. An ID names the node and the socket that serve a
// connection, so that packets reach them even after the client's address has changed.
//
//	byte 0        3 bits: number of the key, 5 bits: random
//	bytes 1-6     random
//	bytes 7-8     socket  } XOR the low 40 bits of SipHash-1-3 of bytes 0 to 6
//	bytes 9-11    node    }
//
// Both numbers are little-endian. An observer without the key cannot tell which IDs belong
// together. IDs are not authenticated: a packet with a changed ID reaches another socket, which
// does not have such a connection. bpf/quic.h reads the IDs in the kernel.
package quicid

import (
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"

	"github.com/cirque-lb/lb/internal/siphash"
)

// Len is the length of an ID in bytes.
const Len = 12

// Key numbers range from 0 to keys-1. An ID has 3 bits for the number, but the values 6 and 7 are reserved.
const keys = 6

// NonceLen is the length of the random part of an ID.
const NonceLen = 7

const (
	maskedBits = 40
	nodeBits   = 24
)

// Key hides the node and socket numbers in connection IDs from observers.
type Key struct {
	Number uint8 // from 0 to 5
	Hash   siphash.Key
}

// NewKey derives a key, including its Number, from a secret that all nodes share. When the secret is rotated, the new
// key usually gets a different number. A node can then tell from an ID whether to decode it with the old key or the new
// one.
func NewKey(secret []byte) Key {
	b := derive(secret, "lb connection ids", 17)
	return Key{Number: b[16] % keys, Hash: siphash.NewKey([16]byte(b[:16]))}
}

// Node returns the number that identifies the named node in connection IDs.
func Node(secret []byte, name string) uint32 {
	return binary.LittleEndian.Uint32(derive(secret, "lb node "+name, 4)) & (1<<nodeBits - 1)
}

func derive(secret []byte, purpose string, length int) []byte {
	b, err := hkdf.Key(sha256.New, secret, nil, purpose, length)
	if err != nil {
		panic("quicid: derive a key: " + err.Error()) // cannot happen, because the lengths are constant
	}
	return b
}

// Target is the receiver of a packet.
type Target struct {
	Node   uint32 // 24 bits
	Socket uint16
}

// New returns a random ID that names the target.
func (k Key) New(t Target) [Len]byte {
	var nonce [NonceLen]byte
	rand.Read(nonce[:]) // it never returns an error
	return k.WithNonce(t, nonce)
}

// WithNonce is like New, but the caller supplies the random bytes. Their first 3 bits are replaced with k.Number.
func (k Key) WithNonce(t Target, nonce [NonceLen]byte) (id [Len]byte) {
	copy(id[:], nonce[:])
	id[0] = k.Number<<5 | id[0]&0x1f
	masked := uint64(t.Node)<<16 | uint64(t.Socket)
	masked ^= k.mask(id)
	for i := range id[NonceLen:] {
		id[NonceLen+i] = byte(masked >> (8 * i))
	}
	return id
}

func (k Key) mask(id [Len]byte) uint64 {
	return k.Hash.Sum(id[:NonceLen]) & (1<<maskedBits - 1)
}

// Target decodes the node and socket in an ID. It reports false if the ID carries a different key number. IDs are not
// authenticated, so an ID that this key did not create may still report true, with a random target.
func (k Key) Target(id [Len]byte) (Target, bool) {
	masked := binary.LittleEndian.Uint64(id[4:])>>24 ^ k.mask(id)
	return Target{Node: uint32(masked >> 16), Socket: uint16(masked)}, id[0]>>5 == k.Number
}
