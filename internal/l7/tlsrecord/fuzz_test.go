package tlsrecord

import (
	"bytes"
	"io"
	"testing"
)

// Steps of a script. Each is followed by the length of its argument, and the argument.
const (
	stepSend    = iota // the layer and crypto/tls seal the same data
	stepData           // the peer sends data
	stepPadded         // the peer sends any content type and content, with padding in TLS 1.3
	stepUpdate         // the peer sends a KeyUpdate, in two records if the argument says so
	stepDamaged        // a bit of a record changes on its way
	stepLarge          // the peer sends a record of the greatest size
	steps
)

// FuzzAgainstCryptoTLS gives a Layer and the tls.Conn that it continues the same input. They must return the same data, fail
// at the same record, and seal the same bytes. The Layer moves before each record.
func FuzzAgainstCryptoTLS(f *testing.F) {
	for i := range 2 * len(suites) {
		good := "\x00\x02hi\x01\x03abc\x03\x01\x00\x01\x01x\x03\x01\x03\x00\x01y\x05\x00\x02\x04\x17\x09ab\x02\x04\x15\x00\x01\x5a\x00\x01z"
		for _, end := range []string{"\x02\x04\x15\x00\x01\x00", "\x04\x01\x50", "\x02\x04\x15\x00\x02\x28", "\x02\x03\x63\x00a"} {
			f.Add(uint8(i), []byte(good+end))
		}
		f.Add(uint8(i), bytes.Repeat([]byte{stepData, 0}, maxUseless+2))
	}
	f.Fuzz(func(t *testing.T, which uint8, script []byte) {
		s := &suites[int(which/2)%len(suites)]
		clientConfig, serverConfig := configs(s.version(), s.id)
		ours, peer := connect(t, clientConfig, serverConfig, nil)
		if which%2 == 1 {
			ours, peer = peer, ours
		}
		if ours.layer == nil || peer.layer == nil || ours.layer.suite != s {
			t.Fatalf("suite %#x: fallbacks %q and %q", s.id, ours.fallback, peer.fallback)
		}
		for len(script) >= 2 {
			step, n := script[0]%steps, min(int(script[1]), len(script)-2)
			argument := script[2 : 2+n]
			script = script[2+n:]
			if step == stepSend {
				compareOutput(t, ours, argument)
				continue
			}
			for _, record := range forge(peer.layer, step, argument) {
				if !compareInput(t, ours, record) {
					return
				}
			}
		}
	})
}

func forge(l *Layer, step byte, argument []byte) [][]byte {
	first := append(bytes.Clone(argument), 0, 0)
	switch {
	case step == stepPadded && first[0] != typeHandshake && first[0] != 20: // see TestLayerRejects for these two
		content := argument[min(2, len(argument)):]
		if !l.suite.tls13 {
			return [][]byte{l.seal(nil, first[0], content)}
		}
		if first[0] == 0 { // the content would supply the type
			content = nil
		}
		padded := append(append(bytes.Clone(content), first[0]), make([]byte, first[1])...)
		return [][]byte{l.seal(nil, 0, padded)}
	case step == stepUpdate && l.suite.tls13:
		defer l.out.update(l.suite)
		message := []byte{messageKeyUpdate, 0, 0, 1, first[0] & 1}
		if cut := int(first[0]>>1) % len(message); cut > 0 {
			return [][]byte{append(l.seal(nil, typeHandshake, message[:cut]), l.seal(nil, typeHandshake, message[cut:])...)}
		}
		return [][]byte{l.seal(nil, typeHandshake, message)}
	case step == stepDamaged:
		record := l.Seal(nil, argument)
		record[int(first[0]>>3)%len(record)] ^= 1 << (first[0] & 7)
		return [][]byte{append(record, make([]byte, max(0, Missing(record)))...)}
	case step == stepLarge:
		return [][]byte{l.Seal(nil, bytes.Repeat(first[:1], MaxPlaintext))}
	}
	return [][]byte{l.Seal(nil, argument)}
}

// compareInput reports whether the connection continues.
func compareInput(t *testing.T, s *side, p []byte) bool {
	want, wantErr := s.read(p)
	var got []byte
	var err error
	for record := range records(p) {
		var data []byte
		s.layer = move(t, s.layer)
		if data, err = openAll(s.layer, record); err != nil {
			break
		}
		got = append(got, data...)
	}
	if !bytes.Equal(got, want) || (err == nil) != (wantErr == nil) || (err == io.EOF) != (wantErr == io.EOF) {
		t.Fatalf("got %q, %v; crypto/tls has %q, %v", got, err, want, wantErr)
	}
	if err == nil { // crypto/tls responds to a KeyUpdate at once
		compareOutput(t, s, nil)
	}
	return err == nil
}

func compareOutput(t *testing.T, s *side, data []byte) {
	s.layer = move(t, s.layer)
	got := s.layer.AppendUpdate(nil)
	if len(data) > 0 {
		got = s.layer.Seal(got, data)
	}
	if _, err := s.tls.Write(data); err != nil || !bytes.Equal(got, s.output) {
		t.Fatalf("sealed %x; crypto/tls has %x, %v", got, s.output, err)
	}
	s.output = nil
}

// FuzzMessages checks that any sequence of handshake records leaves a state that can move.
func FuzzMessages(f *testing.F) {
	f.Add([]byte("\x04\x00\x00\x03abc\x04\x00\x00\x01a\x18\x00\x00\x01\x01"), uint8(2), true)
	f.Fuzz(func(t *testing.T, p []byte, size uint8, client bool) {
		l, _ := rfc8448(t)
		for l.client = client; len(p) > 0; l = move(t, l) {
			n := min(len(p), int(size)+1)
			if l.readMessages(p[:n]) != nil {
				return
			}
			p = p[n:]
		}
	})
}
