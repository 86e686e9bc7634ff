package folder

import (
	"net/netip"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

func TestUnreadDownloadsLeaveMemoryForOthers(t *testing.T) {
	m := &memory{limit: new(atomic.Int64), files: map[key]*file{}, pins: map[pin]int{}, shares: map[netip.Addr]int64{}}
	m.limit.Store(1 << 30)
	held := map[*file]fairshare.Client{}
	download := func(name, address string) bool {
		f := m.keep(&file{key: key{name: name}, versions: [len(codings)]version{{size: maxKept}}})
		f.users.Add(1) // as a lookup does, so that growing cannot evict the file itself
		defer f.users.Add(-1)
		owner := fairshare.Client{Network: netip.MustParseAddr(address)}
		if !m.grow(f, maxKept) || !m.pin(f, owner) {
			return false
		}
		held[f] = owner
		return true
	}
	for i := range 2 * maxMemory / maxKept {
		download(strconv.Itoa(i), "192.0.2.1")
	}
	if len(held) > maxMemory/maxKept/2 || !download("other", "198.51.100.1") {
		t.Errorf("one client holds %d files, and leaves too little", len(held))
	}
	for f, owner := range held {
		m.unpin(f, owner)
	}
	if m.pinned != 0 || len(m.pins)+len(m.shares) != 0 {
		t.Errorf("%d bytes stay pinned, by %v", m.pinned, m.shares)
	}
}
