package l7

import (
	"testing"
	"unsafe"

	"github.com/cirque-lb/lb/l7/internal/loop"
)

// A worker may have a hundred thousand idle connections. These sizes are size classes of
// the allocator.
func TestAnIdleConnectionIsSmall(t *testing.T) {
	for _, c := range []struct {
		name      string
		got, want uintptr
	}{
		{"serverH1", unsafe.Sizeof(serverH1{}), 240},
		{"client", unsafe.Sizeof(client{}), 48},
		{"loop.Conn", unsafe.Sizeof(loop.Conn{}), 104},
		{"loop.Timer", unsafe.Sizeof(loop.Timer{}), 48},
	} {
		if c.got > c.want {
			t.Errorf("%s has %d bytes, want %d at most", c.name, c.got, c.want)
		}
	}
}

// In a pool with thousands of backends, each cache line of a backend is a cache miss.
func TestARequestReadsFewCacheLinesOfABackend(t *testing.T) {
	const line = 64
	var (
		e endpoint
		l load
		c clientH1
	)
	for _, last := range []struct {
		name         string
		offset, want uintptr // of the last field that each request uses
	}{
		{"endpoint.key.sendsProxyHeader", unsafe.Offsetof(e.key) + unsafe.Offsetof(e.key.sendsProxyHeader), 3 * line},
		{"load.firstByteTimes, up to 2.5 ms", unsafe.Offsetof(l.firstByteTimes) + unsafe.Offsetof(l.firstByteTimes.buckets) + 3*8, 2 * line},
		{"clientH1.maxRequests", unsafe.Offsetof(c.maxRequests), 4 * line},
		{"the end of idleConnections", unsafe.Sizeof(idleConnections{}) - 1, line},
	} {
		if last.offset >= last.want {
			t.Errorf("%s is at offset %d, want less than %d", last.name, last.offset, last.want)
		}
	}
}
