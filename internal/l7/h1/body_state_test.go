package h1

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// movedBody returns the body that continues b after a move through JSON.
func movedBody(t rapid.TB, b *Body, limits *Limits, plant func(*BodyState)) *Body {
	text, err := json.Marshal(b.Export())
	var s BodyState
	if err != nil || json.Unmarshal(text, &s) != nil {
		t.Fatalf("%s does not survive JSON: %v", text, err)
	}
	if err := s.Check(); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	plant(&s)
	next := new(Body)
	next.Import(&s, limits)
	return next
}

// bodyOutcome reads in by pieces, calls move before each and at the end, and describes the result.
func bodyOutcome(b *Body, in string, piece int, move func(*Body) *Body) string {
	var content strings.Builder
	for b = move(b); in != "" && !b.Done(); b = move(b) {
		n := min(piece, len(in))
		data, rest, err := readBody(b, in[:n], n)
		content.WriteString(data)
		if err != nil {
			return fmt.Sprintf("%q %v", content.String(), err)
		}
		in = rest + in[n:]
	}
	err := b.EOF()
	b = move(b)
	if !b.Done() {
		return fmt.Sprintf("%q %v", content.String(), err)
	}
	return fmt.Sprintf("%q trailers %q rest %q", content.String(), b.Trailers(), in)
}

// chunkedText generates chunked bodies, of which some are valid only as responses, or not at all.
var chunkedText = rapid.Custom(func(t *rapid.T) string {
	pick := func(usual string, others ...string) string {
		if rapid.IntRange(0, 3).Draw(t, "unusual") < 3 {
			return usual
		}
		return rapid.SampledFrom(others).Draw(t, "text")
	}
	sizeLine := func(n int) string {
		return pick("", "00", "0000000000000", "00000000000000000") + fmt.Sprintf("%x", n) +
			pick("", ";a=b", " \t", " ;\x01", ";"+strings.Repeat("e", 9000)) + pick("\r\n", "\r\n", "\n")
	}
	var text string
	for _, n := range rapid.SliceOfN(rapid.IntRange(1, 300), 0, 3).Draw(t, "chunks") {
		text += sizeLine(n) + strings.Repeat("d", n) + pick("\r\n", "\r\n", "\n")
	}
	text += sizeLine(0)
	for range rapid.IntRange(0, 5).Draw(t, "trailers") {
		text += pick("X-A: b\xff", "Host: h", "a_b: c", "X: 1\r\n 2", "no field", "no\r\n field: 1",
			"X: \x00a", "\x01X: 1", "X\x01: 1", "X : 1",
			"X: "+strings.Repeat("v", 400)) + pick("\r\n", "\r\n", "\n", "\r\r\n")
	}
	return text + pick("\r\n", "", "\n") + pick("", "GET / HTTP/1.1\r\n")
})

// movesChangeOutcome reads a random body with and without moves. It returns the difference, or "".
func movesChangeOutcome(t *rapid.T, plant func(*BodyState)) string {
	in, piece := chunkedText.Draw(t, "in"), rapid.IntRange(1, 40).Draw(t, "piece")
	piece += len(in) / 1000
	framing := rapid.SampledFrom([]Framing{Chunked, Chunked, Chunked, Chunked, Length, UntilClose, None}).Draw(t, "framing")
	length, limits := rapid.Int64Range(0, 400).Draw(t, "length"), &Limits{Head: 700, Fields: 4}
	var stays, moves Body
	reset := rapid.SampledFrom([]func(*Body, Framing, int64, *Limits){(*Body).Reset, (*Body).ResetResponse}).Draw(t, "side")
	reset(&stays, framing, length, limits)
	reset(&moves, framing, length, limits)
	want := bodyOutcome(&stays, in, piece, func(b *Body) *Body { return b })
	if got := bodyOutcome(&moves, in, piece, func(b *Body) *Body { return movedBody(t, b, limits, plant) }); got != want {
		return fmt.Sprintf("got %s, want %s", got, want)
	}
	return ""
}

func TestMovesDoNotChangeABody(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		if diff := movesChangeOutcome(t, func(*BodyState) {}); diff != "" {
			t.Fatal(diff)
		}
	})
}

func TestRandomMovesFindPlantedFaults(t *testing.T) {
	for name, plant := range map[string]func(*BodyState){
		"response": func(s *BodyState) { s.Response = false },
		"waste":    func(s *BodyState) { s.Waste = 0 },
		"trailers": func(s *BodyState) { s.Trailers = nil },
	} {
		diffs, found := rapid.Custom(func(t *rapid.T) string { return movesChangeOutcome(t, plant) }), false
		for seed := 0; seed < 5000 && !found; seed++ {
			found = diffs.Example(seed) != ""
		}
		if !found {
			t.Errorf("the loss of %s was not found", name)
		}
	}
}

func TestLowerLimitsRejectImportedTrailers(t *testing.T) {
	var b Body
	b.Import(&BodyState{Framing: "chunked", Step: "trailers", Digits: 1, Trailers: []byte("X: long value")}, &Limits{Head: 5})
	if _, _, err := b.Next([]byte("\r\n\r\n")); err != error(errManyTrailers) {
		t.Errorf("got %v, want %v", err, errManyTrailers)
	}
}

func TestEveryFieldOfBodyMovesOrIsRebuilt(t *testing.T) {
	const moves, rebuilt = "framing step done remaining digits waste response trailerBuffer", "limits section trailers"
	for f := range reflect.TypeFor[Body]().Fields() {
		if !strings.Contains(" "+moves+" "+rebuilt+" ", " "+f.Name+" ") {
			t.Errorf("Body.%s is new: add it to BodyState, or rebuild it in Import, and list it here", f.Name)
		}
	}
}

func FuzzBodyState(f *testing.F) {
	for _, s := range []string{
		`{}`, `{"framing":"length","remaining":3}`, `{"framing":"length"}`, `{"framing":"length","remaining":-1}`, `{"framing":"x"}`,
		`{"framing":"close","response":true}`, `{"framing":"chunked","step":"size","digits":2,"remaining":17}`,
		`{"framing":"chunked","step":"data","digits":1,"remaining":-5}`, `{"framing":"chunked","step":"data","digits":1}`,
		`{"framing":"chunked","step":"trailers","digits":1,"trailers":"WDogMQ0K","response":true}`,
		`{"framing":"chunked","step":"trailers","digits":1,"trailers":"DQpYWFhY"}`, `{"framing":"chunked","step":"x"}`,
	} {
		f.Add([]byte(s), "\r\n1\r\na\r\n0\r\nX: 1\r\n\r\n", uint8(3), uint8(0))
	}
	f.Fuzz(func(t *testing.T, text []byte, in string, piece, limit uint8) {
		var s BodyState
		if json.Unmarshal(text, &s) != nil || s.Check() != nil {
			return
		}
		var b Body
		limits := &Limits{Head: int(limit), Fields: int(limit / 16)}
		b.Import(&s, limits)
		bodyOutcome(&b, in, int(piece)+1, func(b *Body) *Body { return b })
	})
}
