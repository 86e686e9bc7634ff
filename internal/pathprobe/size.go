package pathprobe

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/steering"
)

// A switch port with a small MTU drops large packets without an ICMP message, while probes and handshakes still pass.
// To detect this, a SYN is padded to the size of a client's full segment. The padding follows the inner IP packet, whose
// receiver discards it. Data in the SYN itself would be dropped by some firewalls.

const (
	// sizeTimeout is how long each of the probes of ProbeSize waits. The probe is sent five times meanwhile.
	sizeTimeout = 5 * probeRepeat
	// smallPadding is the padding of the small probes, in bytes. A host that rejects all padding fails them too, and is
	// therefore not blamed for its MTU.
	smallPadding = 64
	// internetMTU limits the packets of most clients, even if the node and the backend use jumbo frames.
	internetMTU = 1500
)

var (
	errNoReply = errors.New("the probe got no reply")
	errNoMSS   = errors.New("the reply to the probe has no MSS")
)

// ProbeSize tests whether the full segments of clients reach the backend of a TCP port. It returns their size in bytes,
// including the tunnel's headers, and whether they are lost while small packets arrive. An error means that the test
// shows nothing about sizes. ProbeSize takes up to 3 s.
func (p *Prober) ProbeSize(ctx context.Context, path steering.BackendPath) (size int, lost bool, err error) {
	route, err := p.routes.find(path)
	if err != nil {
		return 0, false, err
	}
	small := newPathProbe(path, 0)
	small.probeRoute, small.padding = route, smallPadding
	if route.local || !small.needsListener() {
		return 0, false, ErrNotProbed
	}
	mss, err := p.askMSS(ctx, small)
	if err != nil {
		return 0, false, err
	}
	large := small.paddedFor(mss)
	size = len(large.segment(0, ippacket.SYN))
	if _, err := p.askMSS(ctx, large); !errors.Is(err, errNoReply) {
		return size, false, err
	}
	_, err = p.askMSS(ctx, small) // the backend may have failed altogether in the meantime
	return size, err == nil, err
}

// paddedFor returns a probe as large as the largest packet that the node forwards to a backend with this MSS.
func (p pathProbe) paddedFor(mss int) pathProbe {
	headers := ippacket.TCPHeaders6
	if p.VIP.Addr.Is4() {
		headers = ippacket.TCPHeaders4
	}
	p.padding = 0
	p.padding = max(0, min(mss, internetMTU-headers, p.mtu-len(p.segment(0, ippacket.SYN))))
	return p
}

// askMSS sends a SYN with the path, route and padding of a probe, and returns the MSS of the SYN-ACK.
func (p *Prober) askMSS(ctx context.Context, like pathProbe) (int, error) {
	token, replies, err := p.begin()
	if err != nil {
		return 0, err
	}
	defer p.end(token)
	probe := newPathProbe(like.BackendPath, token)
	probe.probeRoute = like.probeRoute
	reset := probe.reset()
	probe.padding = like.padding
	for range sizeTimeout / probeRepeat {
		if err := p.send(probe.probeRoute, probe.requests()...); err != nil {
			return 0, err
		}
		r, ok := probe.await(ctx, replies, time.After(probeRepeat))
		if ok && r.flags&ippacket.SYN != 0 {
			_ = p.send(probe.probeRoute, reset) // if the reset is lost, the connection expires
		}
		switch {
		case ok && r.mss > 0:
			return r.mss, nil
		case ok:
			return 0, errNoMSS
		case ctx.Err() != nil:
			return 0, ctx.Err()
		}
	}
	return 0, errNoReply
}

// mssOf returns the MSS option of a TCP segment of at least 20 bytes, or 0 (RFC 9293, section 3.2).
func mssOf(segment []byte) int {
	const end, noOperation, maxSegmentSize = 0, 1, 2
	options := segment[20:min(len(segment), max(20, int(segment[12]>>4)*4))]
	for len(options) >= 4 && options[0] != end {
		switch length := int(options[1]); {
		case options[0] == noOperation:
			options = options[1:]
		case options[0] == maxSegmentSize:
			return int(binary.BigEndian.Uint16(options[2:]))
		default:
			options = options[min(len(options), max(2, length)):]
		}
	}
	return 0
}
