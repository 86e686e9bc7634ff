package textfile

import (
	"fmt"
	"testing"
)

func TestAFileIsDecodedAndAnEditKeepsItsEncoding(t *testing.T) {
	for _, test := range []struct{ file, text, edited string }{
		{"", "", "b"},
		{"ü", "ü", "üb"},
		{"\xfc\x00", "\xfc\x00", "\xfc\x00b"},
		{"\xef\xbb\xbfü", "ü", "\xef\xbb\xbfüb"},
		{"\xff\xfe\xfc\x00", "ü", "\xff\xfe\xfc\x00b\x00"},
		{"\xfe\xff\x00\xfc", "ü", "\xfe\xff\x00\xfc\x00b"},
	} {
		if got := Decode([]byte(test.file)); string(got) != test.text {
			t.Errorf("decode %q: got %q, want %q", test.file, got, test.text)
		}
		if got, err := EncodeLike([]byte(test.file), []byte(test.text+"b")); string(got) != test.edited {
			t.Errorf("edit %q: got %q, %v, want %q", test.file, got, err, test.edited)
		}
	}
}

func TestBytesAfterAMarkStayEvenIfTheyAreNotUTF8(t *testing.T) {
	if got := Decode([]byte("\xef\xbb\xbfm\xfcller")); string(got) != "m\xfcller" {
		t.Errorf("got %q", got)
	}
}

func TestAFileWithBrokenUTF16IsNotRewritten(t *testing.T) {
	if got, err := EncodeLike([]byte("\xff\xfea\x00b"), []byte("a")); err == nil {
		t.Errorf("got %q, want an error", got)
	}
}

func TestLinesEndWithLFOrCR(t *testing.T) {
	got := ""
	for number, line := range Lines([]byte("a\r\n\nb\rc\r\r\nd")) {
		got += fmt.Sprint(number, line, " ")
	}
	if want := "1a 2 3b 4c 5d "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
