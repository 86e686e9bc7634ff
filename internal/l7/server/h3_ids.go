package server

import (
	"crypto/rand"
	"hash/maphash"
	"sync/atomic"

	"github.com/cirque-lb/lb/internal/quicid"
)

// idKey masks the connection IDs of this node.
type idKey struct {
	quicid.Key
	node uint32
}

// idSource makes the connection IDs of one socket. The replacement of a crashed worker gets the
// numbers of its sockets, so the last byte of the nonce is a keyed hash of those before. It
// distinguishes 255 of 256 IDs from those of an earlier socket.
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

// idKeys are the last two keys of a thread. After a change of the secret, its old and new sockets
// forward each other's packets.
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
