package quicid

import (
	"encoding/hex"
	"testing"
)

func TestAnIDNamesItsTarget(t *testing.T) {
	key := NewKey([]byte("secret"))
	other := Key{Number: (key.Number + 1) % keys, Hash: key.Hash}
	for _, want := range []Target{{0, 0}, {1, 2}, {1<<24 - 1, 1<<16 - 1}, {0x123456, 0x789a}} {
		first, second := key.New(want), key.New(want)
		if first == second {
			t.Errorf("two IDs of %v are equal", want)
		}
		for _, id := range [][Len]byte{first, second} {
			if got, ok := key.Target(id); got != want || !ok {
				t.Errorf("%x names %v (%v), want %v", id, got, ok, want)
			}
			if _, ok := other.Target(id); ok {
				t.Errorf("%x has the number of another key", id)
			}
		}
	}
}

// Nodes of different versions share the IDs of a cluster.
func TestTheLayoutIsStable(t *testing.T) {
	secret := []byte("secret")
	key := NewKey(secret)
	id, _ := hex.DecodeString("154dc473338aa621856c6fff")
	if got, ok := key.Target([Len]byte(id)); got != (Target{0x123456, 0x789a}) || !ok {
		t.Errorf("%x names %x, %v", id, got, ok)
	}
	if got := Node(secret, "edge-1"); got != 0xe2cd45 {
		t.Errorf("edge-1 has the number %#x", got)
	}
}

func TestKeysDifferByPurpose(t *testing.T) {
	if NewKey([]byte("a")).Hash == NewKey([]byte("b")).Hash {
		t.Error("two secrets have the same key")
	}
	if Node([]byte("a"), "edge-1") == Node([]byte("a"), "edge-2") {
		t.Error("two nodes have the same number")
	}
}
