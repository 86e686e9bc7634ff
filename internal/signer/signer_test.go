package signer

import (
	"bytes"
	"crypto"
	"reflect"
	"testing"
)

func TestARequestArrivesOnlyWhenItIsComplete(t *testing.T) {
	want := Request{Slot: MaxKeys - 1, Hash: crypto.SHA384, PSS: true, Digest: bytes.Repeat([]byte{7}, 48), Key: []byte("key")}
	message := want.Append(nil)
	for n := range len(message) {
		if _, _, found := Cut(message[:n]); found {
			t.Fatalf("found a message in %d of %d bytes", n, len(message))
		}
	}
	content, rest, _ := Cut(append(message, 1))
	if got, err := ParseRequest(content); err != nil || !reflect.DeepEqual(got, want) || len(rest) != 1 {
		t.Errorf("got %+v, %v and %d more bytes, want %+v and 1", got, err, len(rest), want)
	}
}

func TestMalformedRequestsAreRejected(t *testing.T) {
	for name, r := range map[string]Request{
		"slot":   {Slot: MaxKeys, Hash: crypto.SHA256, Digest: make([]byte, 32)},
		"hash":   {Hash: 200, Digest: make([]byte, 32)},
		"digest": {Hash: crypto.SHA256, Digest: make([]byte, 31)},
	} {
		content, _, _ := Cut(r.Append(nil))
		if _, err := ParseRequest(content); err == nil {
			t.Errorf("a wrong %s was accepted", name)
		}
	}
}
