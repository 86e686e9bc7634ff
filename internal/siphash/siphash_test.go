package siphash

import "testing"

func TestSum(t *testing.T) {
	// The first test vectors of the reference implementation of SipHash-1-3: key 00 01 …
	// 0f, and messages 00 01 … with the length of the vector's index.
	key := [16]byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}
	for n, want := range []uint64{0xabac0158050fc4dc, 0xc9f49bf37d57ca93} {
		message := make([]byte, n)
		for i := range message {
			message[i] = byte(i)
		}
		if got := NewKey(key).Sum(message); got != want {
			t.Errorf("SipHash-1-3 of %d bytes = %#x, want %#x", n, got, want)
		}
	}
}
