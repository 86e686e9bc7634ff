package server

import (
	"crypto/rand"
	"hash/maphash"
	"sync/atomic"

	"github.com/cirque-lb/lb/internal/quicid"
)

// idKey is the key that hides the node and socket numbers in this node's connection IDs.
type idKey struct {
	quicid.Key
	node uint32
}

// idSource creates the connection IDs for one socket, and can recognise them later.
//
// The socket number in an ID is not enough for that, because after a crash the new worker reuses the same numbers. So
// each ID also has a one-byte checksum at the end of its nonce, and each idSource seeds the checksum differently. Only
// 1 in 256 of the crashed worker's IDs passes this check.
type idSource struct {
	key  idKey
	seed maphash.Seed
}

const idMark = quicid.NonceLen - 1

func newIDSource(key idKey) idSource { return idSource{key, maphash.MakeSeed()} }

func (s idSource) newID(socket uint16) [quicid.Len]byte {
	var nonce [quicid.NonceLen]byte
	rand.Read(nonce[:]) // it never returns an error
	nonce[idMark] = s.mark(nonce[:])
	return s.key.WithNonce(quicid.Target{Node: s.key.node, Socket: socket}, nonce)
}

func (s idSource) mark(nonce []byte) byte { return byte(maphash.Bytes(s.seed, nonce[1:idMark])) }

func (s idSource) generated(id [quicid.Len]byte, socket uint16) bool {
	target, ok := s.key.Target(id)
	return ok && target == quicid.Target{Node: s.key.node, Socket: socket} && id[idMark] == s.mark(id[:])
}

// idKeys holds a thread's current and previous key for connection IDs. After the secret changes, the old socket and the
// new socket use different keys. Each socket needs both keys, so that it can forward packets meant for the other.
type idKeys struct{ last atomic.Pointer[[2]idKey] }

func (k *idKeys) add(key idKey) {
	if last := k.last.Load(); last == nil {
		k.last.Store(&[2]idKey{key, key})
	} else if last[0] != key {
		k.last.Store(&[2]idKey{key, last[0]})
	}
}

// socketOf implements quic.Options.SocketOf.
func (k *idKeys) socketOf(id [quicid.Len]byte) (uint16, bool) {
	for _, key := range k.last.Load() {
		if target, ok := key.Target(id); ok && target.Node == key.node {
			return target.Socket, true
		}
	}
	return 0, false
}
