package h3

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/h2"
)

func newTestDecoder() *Decoder {
	return NewDecoder(h2.Config{HeaderList: 4 << 10, Fields: 20, Connect: true})
}

// section returns a HEADERS frame with fields of the form "name: value".
func section(fields ...string) string {
	e := NewEncoder()
	e.Begin()
	for _, f := range fields {
		i := strings.LastIndex(f, ": ")
		e.Field(f[:i], f[i+2:])
	}
	return string(e.AppendSection(nil))
}

func data(s string) string { return string(AppendData(nil, len(s))) + s }

var get = section(":method: GET", ":scheme: https", ":authority: a.example", ":path: /x?y")

func post(fields ...string) string {
	return section(append([]string{":method: POST", ":scheme: https", ":authority: a.example", ":path: /"}, fields...)...)
}

// events parses a stream that arrives in pieces, and describes its events. Consecutive pieces of the
// body are joined.
func events(stream string, size int, end bool) string {
	var r Request
	d := newTestDecoder()
	var out strings.Builder
	inData := false
	for first := true; first || stream != ""; first = false {
		n := min(size, len(stream))
		p := []byte(stream[:n])
		stream = stream[n:]
		for {
			e, rest, err := r.Next(d, p, end && stream == "")
			if err != nil {
				fmt.Fprintf(&out, "[%v]", err)
				return out.String()
			}
			if e.Kind == None {
				break
			}
			describe(&out, e, &inData)
			p = rest
		}
	}
	if inData {
		out.WriteString(")")
	}
	return out.String()
}

func describe(out *strings.Builder, e Event, inData *bool) {
	if e.Kind == Data {
		if !*inData {
			out.WriteString("data(")
		}
		*inData = true
		out.Write(e.Data)
	} else {
		if *inData {
			out.WriteString(")")
		}
		*inData = false
		if e.Kind == Head {
			fmt.Fprintf(out, "%s %s://%s%s", e.Head.Method, e.Head.Scheme, e.Head.Authority, e.Head.Path)
		} else {
			out.WriteString("trailers")
		}
		for _, f := range e.Head.Fields {
			fmt.Fprintf(out, " %s=%s", f.Name, f.Value)
		}
	}
	if e.End {
		if *inData {
			out.WriteString(")")
		}
		*inData = false
		out.WriteString(".")
	}
}

func TestRequestsAreParsedInPiecesOfAnySize(t *testing.T) {
	grease := "\x21\x03abc" // type 0x21 with 3 bytes
	for _, test := range []struct{ name, stream, want string }{
		{"a GET", get, "GET https://a.example/x?y."},
		{"an unused base", "\x01\x08\x00\x05\xd1\xd7\xc1\x50\x01a", "GET https://a/."},
		{"a long unused base", "\x01\x0a\x00\x7f\x81\x01\xd1\xd7\xc1\x50\x01a", "GET https://a/."},
		{"a body", post("content-length: 5", "x-a: 1") + data("hello"), "POST https://a.example/ content-length=5 x-a=1data(hello)."},
		{"a body in several frames", post() + data("hel") + data("") + data("lo"), "POST https://a.example/data(hello)."},
		{"trailers", post() + data("hello") + section("x-sum: 7"), "POST https://a.example/data(hello)trailers x-sum=7."},
		{"an unknown frame in each place", grease + post() + grease + data("hi") + grease, "POST https://a.example/data(hi)."},
		{"cookies", section(":method: GET", ":scheme: https", ":authority: a", ":path: /", "cookie: a=1", "cookie: b=2"),
			"GET https://a/ cookie=a=1; b=2."},
		{"names in upper case are encoded in lower case", post("X-Name: V"), "POST https://a.example/ x-name=V."},
	} {
		t.Run(test.name, func(t *testing.T) {
			for _, size := range []int{1, 2, 3, 7, 1 << 20} {
				// The end may come with the last piece or alone.
				got := events(test.stream, size, true)
				got = strings.Replace(got, "data().", ".", 1)
				if got != test.want {
					t.Errorf("in pieces of %d bytes: got %s, want %s", size, got, test.want)
				}
			}
		})
	}
}

func TestMalformedStreamsAreErrors(t *testing.T) {
	for _, test := range []struct {
		name, stream string
		code         ErrCode
		oneStream    bool
	}{
		{"DATA before the head", data("x"), FrameUnexpected, false},
		{"a head after trailers", post() + section("a: b") + section("a: b"), FrameUnexpected, false},
		{"DATA after trailers", post() + section("a: b") + data("x"), FrameUnexpected, false},
		{"SETTINGS on a request stream", "\x04\x00", FrameUnexpected, false},
		{"PUSH_PROMISE of a client", get + "\x05\x01x", FrameUnexpected, false},
		{"a frame type of HTTP/2", get + "\x08\x01x", FrameUnexpected, false},
		{"an incomplete frame", get + data("hello")[:4], FrameError, false},
		{"no frame at all", "", RequestIncomplete, true},
		{"a reference to the dynamic table", "\x01\x03\x00\x00\x80", DecompressionFailed, false},
		{"a required insert count", "\x01\x03\x02\x00\xd1", DecompressionFailed, false},
		{"an incomplete string", "\x01\x04\x00\x00\x51\x7f", DecompressionFailed, false},
		{"content shorter than announced", post("content-length: 5") + data("hi"), MessageError, true},
		{"content shorter than announced before trailers", post("content-length: 5") + data("hi") + section("a: b"), MessageError, true},
		{"content longer than announced", post("content-length: 1") + data("hi"), MessageError, true},
		{"announced content is missing", post("content-length: 1"), MessageError, true},
		{"no path", section(":method: GET", ":scheme: https", ":authority: a"), MessageError, true},
		{"a pseudo-field twice", section(":method: GET", ":method: GET", ":scheme: https", ":authority: a", ":path: /"),
			MessageError, true},
		{"a pseudo-field in trailers", post() + section(":path: /"), MessageError, true},
		{"a connection field", post("connection: close"), MessageError, true},
		{"a line feed in a value", post("a: b\nc: d"), MessageError, true},
		{"a head that exceeds every limit", "\x01\x80\x10\x00\x00", ExcessiveLoad, true},
		{"trailers that are too large", post() + section("a: "+strings.Repeat("x", 5<<10)), ExcessiveLoad, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			for _, size := range []int{1, 1 << 20} {
				err := firstError(test.stream, size)
				var e *Error
				if !errors.As(err, &e) || e.Code != test.code || e.Stream != test.oneStream {
					t.Errorf("in pieces of %d bytes: got %v, want %v, only this stream: %v", size, err, test.code, test.oneStream)
				}
			}
		})
	}
}

func TestARequestStreamSkipsOnlyUnassignedFrameTypes(t *testing.T) {
	for kind := byte(frameHeaders) + 1; kind < 0x40; kind++ {
		err := firstError(get+string([]byte{kind, 1, 0}), 1)
		if want := slices.Contains([]byte{0x2, 0x3, 0x4, 0x5, 0x6, 0x7, 0x8, 0x9, 0xd}, kind); (err != nil) != want {
			t.Errorf("type %#x: got %v, want an error: %v", kind, err, want)
		}
	}
}

func firstError(stream string, size int) error {
	var r Request
	d := newTestDecoder()
	for first := true; first || stream != ""; first = false {
		n := min(size, len(stream))
		p := []byte(stream[:n])
		stream = stream[n:]
		for {
			e, rest, err := r.Next(d, p, stream == "")
			if err != nil {
				return err
			}
			if e.Kind == None {
				break
			}
			p = rest
		}
	}
	return nil
}

func TestLargeHeadsAreReportedWithoutTheirRest(t *testing.T) {
	large := post("a: "+strings.Repeat("x", 3<<10), "b: "+strings.Repeat("x", 3<<10))
	var r Request
	d := newTestDecoder()
	e, _, err := r.Next(d, []byte(large), true)
	if err != nil || e.Kind != Head || !e.Head.TooLarge || d.Cost() != 1 {
		t.Fatalf("got %+v, %v, cost %d; want a head that is too large, cost 1", e.Head, err, d.Cost())
	}
	// 60 KiB of references to the longest entry of the static table decode to 5 MB.
	bomb := "\x00\x00" + strings.Repeat("\xff\x16", 30<<10)
	stream := string(appendFrame(nil, frameHeaders, len(bomb))) + bomb
	r = Request{}
	if _, _, err := r.Next(d, []byte(stream), true); err != nil || d.Cost() != 10 {
		t.Fatalf("got %v, cost %d; want no error, cost 10", err, d.Cost())
	}
}

func TestControlStreams(t *testing.T) {
	valid := string(AppendControl(nil, 1<<16, true))[1:] // behind the stream's type
	for _, test := range []struct {
		name, stream string
		code         ErrCode // 0: none
		empty        int
	}{
		{"SETTINGS", valid, 0, 0},
		{"frames that need no reaction", valid + "\x0d\x01\x05" + "\x07\x01\x00" + "\x21\x02ab", 0, 3},
		{"PRIORITY_UPDATE, also with an invalid value", valid + "\x80\x0f\x07\x00\x02\x04i" + "\x80\x0f\x07\x00\x02\x04,", 0, 2},
		{"PRIORITY_UPDATE without an ID", valid + "\x80\x0f\x07\x00\x00", FrameError, 1},
		{"PRIORITY_UPDATE for a control stream", valid + "\x80\x0f\x07\x00\x01\x02", IDError, 1},
		{"PRIORITY_UPDATE for a push", valid + "\x80\x0f\x07\x01\x01\x00", IDError, 0},
		{"no SETTINGS first", "\x07\x01\x00", MissingSettings, 0},
		{"SETTINGS twice", valid + valid, FrameUnexpected, 0},
		{"a setting twice", "\x04\x04\x06\x01\x06\x01", SettingsError, 0},
		{"a setting of HTTP/2", "\x04\x02\x03\x01", SettingsError, 0},
		{"the reserved setting 0", "\x04\x02\x00\x01", SettingsError, 0},
		{"an invalid value for extended CONNECT", "\x04\x02\x08\x02", SettingsError, 0},
		{"CANCEL_PUSH", valid + "\x03\x01\x00", IDError, 0},
		{"a long unknown frame", valid + "\x21\x80\x00\x80\x00" + strings.Repeat("x", 2*skipSize), 0, 3},
		{"an incomplete setting", "\x04\x01\x06", FrameError, 0},
		{"DATA", valid + "\x00\x01x", FrameUnexpected, 0},
		{"SETTINGS without end", "\x04\x80\x10\x00\x00x", ExcessiveLoad, 0},
	} {
		t.Run(test.name, func(t *testing.T) {
			for _, size := range []int{1, 1 << 20} {
				var c Control
				var err error
				for rest := test.stream; err == nil && rest != ""; {
					n := min(size, len(rest))
					err = c.Receive([]byte(rest[:n]))
					rest = rest[n:]
				}
				var e *Error
				errors.As(err, &e)
				if (e == nil) != (test.code == 0) || e != nil && e.Code != test.code {
					t.Errorf("in pieces of %d bytes: got %v, want %v", size, err, test.code)
				}
				if got := c.Empty(); got != test.empty {
					t.Errorf("in pieces of %d bytes: %d frames without content, want %d", size, got, test.empty)
				}
			}
		})
	}
}

func TestGoaway(t *testing.T) {
	if got, want := fmt.Sprintf("%x", AppendGoaway(AppendGoaway(nil, MaxStreamID), 8)), "0708fffffffffffffffc070108"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestTheEncoderStreamCanOnlySetNoCapacity(t *testing.T) {
	if err := CheckEncoderStream([]byte{0x20}); err != nil {
		t.Error(err)
	}
	if err := CheckEncoderStream([]byte{0x3f, 0x01}); err == nil {
		t.Error("a capacity was accepted")
	}
}

func TestTheDecoderStreamCanOnlyCancelStreams(t *testing.T) {
	for stream, want := range map[string]int{ // -1: an error
		"\x44\x7f\x81\x01\x48":              3,
		"\x44\x80":                          -1, // Section Acknowledgment
		"\x00":                              -1, // Insert Count Increment
		"\x7f" + strings.Repeat("\x80", 10): -1,
	} {
		var c Cancellations
		got := 0
		for _, b := range []byte(stream) {
			n, err := c.Receive([]byte{b})
			got += n
			if err != nil {
				got = -1
				break
			}
		}
		if got != want {
			t.Errorf("%x: got %d, want %d", stream, got, want)
		}
	}
}

func TestPiecesShareAFrameUntilItIsSentOrFull(t *testing.T) {
	var j DataJoiner
	var stream, body, received []byte
	sent := 0
	for _, n := range []int{1, 62, 1, 36, 0, 5, maxJoined - 5, 1, maxJoined + 1, 2, 2} { // 0: the output is sent
		if n == 0 {
			sent = len(stream)
			continue
		}
		piece := bytes.Repeat([]byte("abc"), n)[:n]
		header := j.AppendHeader(nil, stream[sent:], n)
		stream, body = slices.Concat(stream, header, piece), append(body, piece...)
	}
	var got []int
	for len(stream) > 0 {
		length, n := varint(stream[1:])
		received = append(received, stream[1+n:][:length]...)
		got, stream = append(got, int(length)), stream[1+n+int(length):]
	}
	if !bytes.Equal(received, body) {
		t.Error("the body has changed")
	}
	if want := []int{100, maxJoined, 1, maxJoined + 1, 4}; !slices.Equal(got, want) {
		t.Errorf("got frames of %v bytes, want %v", got, want)
	}
}
