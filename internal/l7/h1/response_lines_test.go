package h1

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// TestIrregularResponsesAreAccepted contains lines that backends write, although RFC 9112
// forbids them.
func TestIrregularResponsesAreAccepted(t *testing.T) {
	const ok, length = "HTTP/1.1 200 OK\r\n", "Content-Length: 5\r\n\r\n"
	keep := func(fields ...Field) Response {
		return Response{Status: 200, Reason: "OK", Minor: 1, Framing: Length, Length: 5, Fields: fields}
	}
	closing := func(r Response) Response { r.Close = true; return r }
	chunked := closing(Response{Status: 200, Reason: "OK", Minor: 1, Framing: Chunked, Length: -1})
	x := Field{"X", "a"}
	for _, c := range []struct {
		name, in string
		want     Response
	}{
		{"bare LF", "HTTP/1.1 200 OK\nX: a\nContent-Length: 5\n\n", keep(x)},
		{"one bare LF", ok + "X: a\n" + length, keep(x)},
		{"CR CR LF", "HTTP/1.1 200 OK\r\r\nX: a\r\r\nContent-Length: 5\r\r\n\r\r\n", keep(x)},
		{"empty lines before the status line", "\r\n\n\r\n" + ok + length, keep()},
		{"a version in lower case", "http/1.1 200 OK\r\n" + length, keep()},
		{"a copied version", "HTTP/2.0 200 OK\r\n" + length, keep()},
		{"more white space in the status line", "HTTP/1.1 \t 200\t OK \r\n" + length, keep()},
		{"control characters in the reason", "HTTP/1.1 200 O\x00K\x1b\r\n" +
			length, func() Response { r := keep(); r.Reason = "O\x00K\x1b"; return r }()},
		{"control characters in a value", ok + "X: a\x00b\x1bc\x7f\r\n" + length, keep(Field{"X", "a b c"})},
		{"a folded value", ok + "X: a\r\n b\n\tc\r\n" + length, keep(Field{"X", "a   b \tc"})},
		{"a value that begins on the next line", ok + "X:\r\n a\r\n" + length, keep(x)},
		{"a continuation of nothing but blanks", ok + "X: a\r\n  \r\n" + length, keep(x)},
		{"a folded Content-Length", ok + "Content-Length:\r\n 5\r\n\r\n", keep()},
		{"a line without a colon", ok + "X: a\r\nhello\r\n" + length, closing(keep(x))},
		{"names that are no tokens", ok + "X Y: 1\r\nX(Y): 1\r\nX\x00: 1\r\n: 1\r\n\xe9: 1\r\nX\r\n : 1\r\nX: a\r\n" +
			length, closing(keep(x))},
		{"Content-Length with many zeros", ok + "Content-Length: " + strings.Repeat("0", 40) + "5\r\n\r\n", keep()},
		{"Transfer-Encoding: identity", ok + "Transfer-Encoding: identity\r\n" + length, closing(keep())},
		{"an empty Transfer-Encoding", ok + "Transfer-Encoding:\r\n" + length, keep()},
		{"chunked twice", ok + "Transfer-Encoding: chunked\r\nTransfer-Encoding: Chunked\r\n\r\n", chunked},
		{"chunked and an invalid length", ok + "Transfer-Encoding: chunked\r\nContent-Length: -1\r\n\r\n", chunked},
		{"more than 32 nominations", ok + "Connection: " + strings.Repeat("y,", 33) + "\r\nX: a\r\n" + length, closing(keep(x))},
		{"300 fields", ok + strings.Repeat("X: a\r\n", 300) + length, keep(slices.Repeat([]Field{x}, 300)...)},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, piece := range []int{1 << 20, 1, 7} {
				var r Response
				if n, err := responseInPieces(&r, c.in, "GET", piece); n != len(c.in) || err != nil {
					t.Fatalf("in pieces of %d: got %d, %v; want %d", piece, n, err, len(c.in))
				}
				if diff := cmp.Diff(c.want, r, ignoreState); diff != "" {
					t.Errorf("in pieces of %d: want -, got +\n%s", piece, diff)
				}
			}
		})
	}
}

func TestInvalidFramingFieldsAreRemoved(t *testing.T) {
	framing := []string{"Content-Length: 0", "Content-Length: 5", "Content-Length:", "Content-Length: 5\r\nContent-Length: 6",
		"Transfer-Encoding: chunked", "Transfer-Encoding: gzip", "Keep-Alive: timeout=5"}
	for _, status := range []int{100, 101, 102, 103, 204, 304} {
		for _, fields := range framing {
			in := fmt.Sprintf("HTTP/1.1 %d x\r\n%s\r\nLink: a\r\n\r\n", status, fields)
			var r Response
			n, err := r.Parse([]byte(in), "GET", &Limits{})
			if n != len(in) || err != nil || r.Framing != None || len(r.Fields) != 1 || status != 304 && r.Length != -1 {
				t.Errorf("%q: %d of %d, %v; framing %d, length %d, %v", in, n, len(in), err, r.Framing, r.Length, r.Fields)
			}
		}
	}
}

func TestIrregularChunkedResponsesAreAccepted(t *testing.T) {
	trailer := []Field{{"X-T", "1"}}
	for _, c := range []struct {
		name, in string
		trailers []Field
	}{
		{"blanks behind sizes", "5  \t\r\nhello\r\n0 \r\n\r\n", nil},
		{"blanks before an extension", "5 ;a=b\r\nhello\r\n0\r\n\r\n", nil},
		{"control characters in an extension", "5;a\x00\x1b\r\nhello\r\n0\r\n\r\n", nil},
		{"LF for CRLF", "5\nhello\n0\n\n", nil},
		{"LF behind blanks and extensions", "5 \nhello\r\n0;a\n\r\n", nil},
		{"many zeros", strings.Repeat("0", 40) + "5\r\nhello\r\n" + strings.Repeat("0", 40) + "\r\n\r\n", nil},
		{"odd trailers", "5\r\nhello\r\n0\r\nhello\r\nX Y: 1\r\nX-T :\n 1\n\r\n", trailer},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, piece := range []int{1 << 20, 1, 2, 3, 7} {
				var b Body
				b.ResetResponse(Chunked, -1, &Limits{})
				data, rest, err := readBody(&b, c.in+"POISON", piece)
				if err != nil || data != "hello" || rest != "POISON" || !b.Done() {
					t.Fatalf("in pieces of %d: got %q, rest %q, %v", piece, data, rest, err)
				}
				if !slices.Equal(c.trailers, b.Trailers()) {
					t.Errorf("trailers: got %v, want %v", b.Trailers(), c.trailers)
				}
				b.Reset(Chunked, -1, &Limits{})
				if _, _, err := readBody(&b, c.in, piece); err == nil {
					t.Error("a request with this is accepted")
				}
			}
		})
	}
}

func TestInvalidChunkedResponses(t *testing.T) {
	for _, c := range []struct {
		name, in string
		want     *Error
	}{
		{"blanks before a size", " 5\r\nhello\r\n", errChunkSize},
		{"something behind the blanks", "5 0\r\nhello\r\n", errChunkSize},
		{"0x5", "0x5\r\nhello\r\n", errChunkSize},
		{"a size that overflows", "ffffffffffffffff\r\n", errChunkSize},
		{"zeros without end", strings.Repeat("0", 20<<10), errChunkSize},
		{"blanks without end", "5" + strings.Repeat(" ", 20<<10), errChunkWaste},
		{"control characters without end", "5;" + strings.Repeat("\x01", 20<<10), errChunkWaste},
		{"no line end behind the data", "5\r\nhelloX", errChunkEnd},
		{"bare CR behind a size", "5\rhello", errChunkLine},
		{"bare CR in a trailer", "0\r\nX: a\rb\r\n\r\n", errBareCR},
		{"trailers without end", "0\r\n" + strings.Repeat("X\r\n", 20<<10), errManyTrailers},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, piece := range []int{1 << 20, 1, 7} {
				var b Body
				b.ResetResponse(Chunked, -1, &Limits{Head: 1000})
				if _, _, err := readBody(&b, c.in, piece); err != error(c.want) || b.Done() {
					t.Errorf("in pieces of %d: got %v, want %v", piece, err, c.want)
				}
			}
		})
	}
}

func TestResponsesMayEndBehindTheLastChunk(t *testing.T) {
	for in, want := range map[string]error{
		"5\r\nhello\r\n0\r\n":           nil,
		"5\r\nhello\r\n0":               ErrTruncated, // may be the beginning of 00a
		"5\r\nhello\r\n":                ErrTruncated,
		"5\r\nhello\r\n0\r\nX-Sum: 1\r": ErrTruncated,
	} {
		var response, request Body
		response.ResetResponse(Chunked, -1, &Limits{})
		request.Reset(Chunked, -1, &Limits{})
		for _, b := range []*Body{&response, &request} {
			if _, _, err := readBody(b, in, 100); err != nil {
				t.Fatal(err)
			}
		}
		if got := response.EOF(); got != want {
			t.Errorf("%q: got %v, want %v", in, got, want)
		}
		if request.EOF() == nil {
			t.Errorf("%q: a request with this end is accepted", in)
		}
	}
}
