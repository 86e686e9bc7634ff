package l4

import (
	"bytes"
	"slices"
	"testing"

	"github.com/gopacket/gopacket/layers"
)

// hasRightChecksum does what a card does with a tunnel packet over IPv4.
func hasRightChecksum(f []byte) bool {
	return headerSum(slices.Concat(f[26:34], []byte{0, 17}, f[38:40], f[34:], make([]byte, len(f)%2))) == 0
}

func TestTheOuterChecksumIsRightOnlyIfTheInnerOneIs(t *testing.T) {
	t.Parallel()
	ingress := newRig(t, edge1).apply(steeringOf(edge1, only(idle(edge1), edge2), only(edge3)))
	for name, f := range map[string][]byte{
		"SYN": segment("S"), "IPv6": segment6("S"), "two hops": segment("A"), "IPv6 with two hops": segment6("A"),
		"odd length": frame(eth(v4), ip4(client4, "192.0.2.10", layers.IPProtocolUDP), udp(9, 53), data(31)),
	} {
		_, _, sent := ingress.run(f)
		if bytes.Equal(sent[40:42], []byte{0, 0}) || !hasRightChecksum(sent) {
			t.Errorf("%s: wrong checksum in % x", name, sent)
		}
		f[len(f)-1]++
		if _, _, sent := ingress.run(f); hasRightChecksum(sent) {
			t.Errorf("%s: a card would pass a damaged packet as verified", name)
		}
	}
}
