package bgp

import (
	"bytes"
	"slices"
	"testing"
)

// FRR sends these forms with "capability software-version latest-encoding" and "extended-optional-parameters".
func TestAnOpenMayHaveLongParametersAndCapabilitiesOfAnyContent(t *testing.T) {
	const fixed, capabilities = "\x04\xfd\xe8\x00\x5a\x0a\x00\x00\x01", "\x4b\x03FRR" + "\x01\x04\x00\x02\x00\x01"
	for name, parameters := range map[string]string{"short": "\x0d\x02\x0b", "long": "\xff\xff\x00\x0e\x02\x00\x0b"} {
		body := []byte(fixed + parameters + capabilities)
		for size := range len(body) + 1 {
			s := NewSession(testTerms, start)
			err := s.Receive(slices.Concat(bytes.Repeat([]byte{0xff}, 16), []byte{0, byte(19 + size), 1}, body[:size]), start)
			isWhole := size == len(body)
			if (err == nil) != isWhole || isWhole && (s.State != OpenConfirm || !s.IPv6 || s.IPv4) {
				t.Errorf("%s parameters, %d of %d bytes: %s, error %v", name, size, len(body), s.State, err)
			}
		}
	}
}
