package server

import (
	"testing"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/h2"
	"github.com/cirque-lb/lb/internal/l7/loop"
)

// A worker may have a hundred thousand idle connections. These sizes are size classes of
// the allocator.
func TestAnIdleConnectionIsSmall(t *testing.T) {
	for _, c := range []struct {
		name      string
		got, want uintptr
	}{
		{"serverH1", unsafe.Sizeof(ServerH1{}), 240},
		{"h2.Conn", unsafe.Sizeof(h2.Conn{}), 896 - 8}, // objects of this size have a header
		{"client", unsafe.Sizeof(Client{}), 64},
		{"loop.Conn", unsafe.Sizeof(loop.Conn{}), 104},
		{"loop.Timer", unsafe.Sizeof(loop.Timer{}), 48},
	} {
		if c.got > c.want {
			t.Errorf("%s has %d bytes, want %d at most", c.name, c.got, c.want)
		}
	}
}
