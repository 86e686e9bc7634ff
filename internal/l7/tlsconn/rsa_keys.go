package tlsconn

import (
	"crypto/rsa"
	"crypto/sha256"

	"github.com/cirque-lb/lb/internal/signer"
)

// recurringKeys decides which keys the helper holds. Loading a key there costs more than a signature with Go, so a key
// gets a slot only at its second use within a short history. It then replaces the key that got its slot first.
type recurringKeys struct {
	seen  map[keyID]bool // the history; emptied when it has signer.MaxKeys entries
	slots map[keyID]int
	held  []keyID // by slot
	next  int     // the slot for the next key
}

// keyID identifies a key by its public part, because a reload or a program's callback may parse the same key again.
type keyID struct {
	modulus  [sha256.Size]byte
	exponent int
}

func identify(key *rsa.PrivateKey) keyID { return keyID{sha256.Sum256(key.N.Bytes()), key.E} }

// recurs notes a use of a key, and reports whether the helper should sign with it.
func (k *recurringKeys) recurs(id keyID) bool {
	if _, isHeld := k.slots[id]; isHeld || k.seen[id] {
		return true
	}
	if k.seen == nil || len(k.seen) == signer.MaxKeys {
		k.seen = map[keyID]bool{}
	}
	k.seen[id] = true
	return false
}

// place returns the slot of a key, and whether the key must first be sent there.
func (k *recurringKeys) place(id keyID) (slot int, isNew bool) {
	if slot, isHeld := k.slots[id]; isHeld {
		return slot, false
	}
	if k.slots == nil {
		k.slots, k.held = map[keyID]int{}, make([]keyID, signer.MaxKeys)
	}
	slot, k.next = k.next, (k.next+1)%signer.MaxKeys
	delete(k.slots, k.held[slot])
	delete(k.seen, id)
	k.slots[id], k.held[slot] = slot, id
	return slot, true
}
