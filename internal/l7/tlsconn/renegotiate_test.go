package tlsconn

import (
	"bytes"
	"slices"
	"testing"
)

func TestRecordsAreScannedInPieces(t *testing.T) {
	record := func(kind byte, size int) []byte {
		return append([]byte{kind, 3, 3, byte(size >> 8), byte(size)}, bytes.Repeat([]byte{handshakeRecord}, size)...)
	}
	before := slices.Concat(record(23, 300), record(21, 0), record(23, 1))
	handshake := slices.Concat(record(handshakeRecord, 700), record(changeCipherSpec, 1), record(handshakeRecord, 40))
	for _, piece := range []int{1, 2, 5, 7, 1 << 20} {
		var r recordScanner
		n := 0
		for _, p := range slices.Collect(slices.Chunk(slices.Concat(before, handshake), piece)) {
			taken, _ := r.scan(p, true)
			n += taken
			if taken < len(p) {
				break
			}
		}
		if n != len(before) {
			t.Errorf("in pieces of %d: the handshake begins at %d, want %d", piece, n, len(before))
		}
		ended := 0
		for i, p := range slices.Collect(slices.Chunk(slices.Concat(handshake, before), piece)) {
			if _, finished := r.scan(p, false); finished {
				ended = i*piece + len(p)
			}
		}
		if ended < len(handshake) || ended >= len(handshake)+piece && piece < len(handshake) {
			t.Errorf("in pieces of %d: Finished ended at %d, want %d", piece, ended, len(handshake))
		}
	}
}
