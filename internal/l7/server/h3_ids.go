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

// idSource creates the connection IDs for one socket. A worker that replaces a crashed one inherits the same socket
// numbers, but must recognise that the crashed worker's IDs are not its own. So the last byte of each ID's nonce is a
// checksum of the preceding bytes, computed with a seed that differs for each idSource. An ID from an earlier socket
// has a valid checksum only by chance, 1 time in 256.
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

// idKeys holds a thread's last two keys, so that its old and new sockets can forward each other's packets after the
// secret changes.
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
