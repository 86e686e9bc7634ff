// Package poison overwrites recycled memory in tests. Code that holds on to a stale slice then reads garbage every
// time, instead of occasionally reading another request's data.
package poison

// Enabled makes Bytes overwrite memory. Tests set it before they start any goroutine.
var Enabled bool

// Bytes overwrites b up to its capacity if Enabled is set. Call it when b returns to a pool.
func Bytes(b []byte) {
	if Enabled {
		Fill(b[:cap(b)])
	}
}

// Fill overwrites b with exclamation marks.
func Fill(b []byte) {
	if len(b) == 0 {
		return
	}
	b[0] = '!'
	for n := 1; n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
}
