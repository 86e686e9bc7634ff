package l4

import (
	"fmt"
	"net/netip"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/bpf"
)

// Routers between nodes report the MTU of the path to a peer by ICMP. The programs record and apply this path MTU
// (bpf/decap.h). The recorded value expires after pathMTUTTL, as RFC 1191, section 6.3, recommends.
const pathMTUTTL = 10 * time.Minute

const pathWords = int(unsafe.Sizeof(bpf.PathMTU{}) / 8)

// path reads the path MTU that routers reported for a peer.
func (k *kernel) path(index uint32) (p bpf.PathMTU) {
	for i, into := 0, asWords(&p); i < len(into); i++ {
		into[i] = k.paths.load(int(index)*pathWords + i)
	}
	return p
}

func (k *kernel) forgetPath(index uint32) {
	for i := range pathWords {
		k.paths.store(int(index)*pathWords+i, 0)
	}
}

// narrow lowers a peer's MTU to the reported path MTU, unless the reported value has expired. It returns a note for the
// Report, or "".
func (k *kernel) narrow(index uint32, p *bpf.Peer, now uint64) (note string) {
	path := k.path(index)
	switch {
	case path.At == 0:
		return ""
	case now > path.At+uint64(pathMTUTTL):
		k.forgetPath(index)
		return ""
	case path.MTU > uint32(p.MTU):
		// The peer's MTU is already lower, so there is nothing to report. The test is > rather than >= on purpose. The
		// kernel may have learnt the router's limit from a padded heartbeat. The two MTUs are then equal, but the note
		// is still needed.
		return ""
	}
	p.MTU = uint16(path.MTU)
	return fmt.Sprintf("a router on the path to peer %s forwards packets of at most %d bytes",
		netip.AddrFrom16(p.Address).Unmap(), path.MTU)
}
