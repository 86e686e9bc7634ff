package l7

import (
	"sync/atomic"

	"github.com/cirque-lb/lb/l4/cid"
)

// idKey makes and reads the connection IDs of this node.
type idKey struct {
	cid.Key
	node uint32
}

func (k idKey) newID(socket uint16) [cid.Len]byte {
	return k.New(cid.Target{Node: k.node, Socket: socket})
}

func (k idKey) generated(id [cid.Len]byte, socket uint16) bool {
	target, ok := k.Target(id)
	return ok && target == cid.Target{Node: k.node, Socket: socket}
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
func (k *idKeys) socketOf(id [cid.Len]byte) (uint16, bool) {
	for _, key := range k.last.Load() {
		if target, ok := key.Target(id); ok && target.Node == key.node {
			return target.Socket, true
		}
	}
	return 0, false
}
