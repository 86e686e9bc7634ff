package h2

import (
	"math/rand/v2"
	"strings"
	"testing"

	"golang.org/x/net/http2/hpack"
)

// The names outnumber the guesses, the values overflow the table, and the peer resizes it.
func TestAWrongGuessOfTheEncoderChangesNoField(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var e encoder
	decoder := hpack.NewDecoder(tableSize, nil)
	for range 20000 {
		if random.IntN(2000) == 0 {
			e.limit(uint32(random.IntN(2 * tableSize)))
		}
		name := []string{"x-a", "X-A", "x-b", "x-ab", "server", "Server", "cookie"}[random.IntN(7)]
		if random.IntN(4) == 0 {
			name += strings.Repeat("n", random.IntN(40))
		}
		value := []string{"", "b", "B", "bb", strings.Repeat("v", 200)}[random.IntN(5)]
		got, err := decoder.DecodeFull(e.field(e.begin(nil), name, value))
		want := hpack.HeaderField{Name: strings.ToLower(name), Value: value, Sensitive: name == "cookie"}
		if err != nil || len(got) != 1 || got[0] != want {
			t.Fatalf("got %v and the error %v, want %v", got, err, want)
		}
	}
}

func TestJoiningCookiesInABufferAllocatesNothing(t *testing.T) {
	h, buffer := Head{Fields: []Field{{"cookie", "a=1"}}, cookieIndex: 1, crumbs: []string{"a=1", "b=2"}}, make([]byte, 16)
	if n := testing.AllocsPerRun(10, func() { h.JoinCookies(buffer) }); n > 0 || h.Fields[0].Value != "a=1; b=2" {
		t.Errorf("got %v with %v allocations", h.Fields, n)
	}
}
