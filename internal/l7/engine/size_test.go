package engine

import (
	"testing"
	"unsafe"
)

// In a pool with thousands of backends, each cache line of a backend is a cache miss.
func TestARequestReadsFewCacheLinesOfABackend(t *testing.T) {
	const line = 64
	if size, at := unsafe.Sizeof(load{}), unsafe.Offsetof(load{}.Active); size%line != 0 || at != line {
		t.Errorf("load has %d bytes, and Active is at offset %d: it shares a line with fields that requests only read", size, at)
	}
	var (
		e Endpoint
		l load
		c ClientH1
	)
	for _, last := range []struct {
		name         string
		offset, want uintptr // offset of the last field that every request uses, and its upper bound
	}{
		{"endpoint.key.sendsProxyHeader", unsafe.Offsetof(e.Key) + unsafe.Offsetof(e.Key.sendsProxyHeader), 3 * line},
		{"the first 56 bytes of load.Stats", unsafe.Offsetof(l.Stats) + 55, 2 * line},
		{"clientH1.maxRequests", unsafe.Offsetof(c.maxRequests), 4 * line},
		{"the end of idleConnections", unsafe.Sizeof(idleConnections{}) - 1, line},
	} {
		if last.offset >= last.want {
			t.Errorf("%s is at offset %d, want less than %d", last.name, last.offset, last.want)
		}
	}
}

// Every request clears the whole struct, and reads most of it again after the backend's pause.
func TestAnExchangeIsSmall(t *testing.T) {
	const sizeClass, header = 1536, 8 // of Go's allocator
	if size := unsafe.Sizeof(Exchange{}); size > sizeClass-header {
		t.Errorf("an Exchange has %d bytes, want at most %d; move what few requests need into its parts", size, sizeClass-header)
	}
}

// A worker has this state for each of thousands of pools, most of which may never get a request.
func TestAnUnusedPoolIsSmall(t *testing.T) {
	if size := unsafe.Sizeof(poolState{}) + 2*unsafe.Sizeof(load{}); size > 2200 {
		t.Errorf("a pool with two backends has %d bytes; allocate what few pools need at its first use", size)
	}
}
