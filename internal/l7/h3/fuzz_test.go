package h3

import (
	"fmt"
	"strings"
	"testing"
)

// FuzzRequest checks that the result does not depend on how the stream is divided.
func FuzzRequest(f *testing.F) {
	f.Add([]byte(get), uint8(1))
	f.Add([]byte(post("content-length: 5")+data("hello")), uint8(3))
	f.Add([]byte(post()+data("he")+"\x21\x01x"+section("a: b")), uint8(2))
	f.Fuzz(func(t *testing.T, stream []byte, size uint8) {
		want, got := firstError(string(stream), 1<<30), firstError(string(stream), int(size)+1)
		if fmt.Sprint(want) != fmt.Sprint(got) {
			t.Fatalf("at once: %v, in pieces of %d bytes: %v", want, int(size)+1, got)
		}
		if want != nil {
			return // pieces of the body before the error may have been delivered
		}
		whole, pieces := events(string(stream), 1<<30, true), events(string(stream), int(size)+1, true)
		if strings.Replace(whole, "data().", ".", 1) != strings.Replace(pieces, "data().", ".", 1) {
			t.Errorf("at once: %q, in pieces of %d bytes: %q", whole, int(size)+1, pieces)
		}
	})
}

// FuzzControl does the same for control streams.
func FuzzControl(f *testing.F) {
	f.Add(AppendGoaway(AppendControl(nil, 100, true)[1:], 4), uint8(1))
	f.Fuzz(func(t *testing.T, stream []byte, size uint8) {
		var whole, pieces Control
		want := whole.Receive(stream)
		var got error
		for n := int(size) + 1; got == nil && len(stream) > 0; stream = stream[min(n, len(stream)):] {
			got = pieces.Receive(stream[:min(n, len(stream))])
		}
		if (got == nil) != (want == nil) || got == nil && whole.Empty() != pieces.Empty() {
			t.Errorf("at once: %v, in pieces: %v", want, got)
		}
	})
}
