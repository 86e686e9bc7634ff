package cachestore

import "testing"

// The first vectors of SipHash-1-3 for the key 00 01 .. 0f and the inputs of 0, 1, 2 .. bytes
// 00 01 02 ..
func TestSipHash(t *testing.T) {
	seed := [2]uint64{0x0706050403020100, 0x0f0e0d0c0b0a0908}
	input := []byte{0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}
	for n, want := range []uint64{0xabac0158050fc4dc, 0xc9f49bf37d57ca93} {
		if got := SipHash(seed, input[:n]); got != want {
			t.Errorf("%d bytes: %#x, want %#x", n, got, want)
		}
	}
}
