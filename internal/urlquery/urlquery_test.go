package urlquery

import (
	"net/url"
	"pgregory.net/rapid"
	"slices"
	"testing"
)

func TestDecodingAgreesWithNetURLAndSurvivesAStrayPercent(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringMatching(`([a2+=]|%[0-9a-fA-F]{2})*`).Draw(t, "text")
		stray := rapid.SampledFrom([]string{"", "%", "%4", "%zz"}).Draw(t, "stray")
		want, err := url.QueryUnescape(text)
		if got := Decode(text + stray); err != nil || got != want+stray {
			t.Fatalf("got %q, want %q (%v)", got, want+stray, err)
		}
		p := Parameter{Name: text}
		if differences, ok := p.HasName(want); !ok || differences != 0 {
			t.Fatalf("it is not the name %q", want)
		}
		if _, ok := p.HasName(want + "a"); ok {
			t.Fatal("it is also a longer name")
		}
	})
}

func TestANameHasTheSpellingsThatBackendsAccept(t *testing.T) {
	for written, want := range map[string]Spelling{
		"a_z": 0, "%61%5Fz": 0, "A_z": OtherCase, "a_%5A": OtherCase,
		"a_z[]": Subscript, "a_z[x][y]": Subscript, "a_z%5bx%5d": Subscript,
		"+%20a_z": Mangled, "a.z": Mangled, "a+z": Mangled, "a[z": Mangled, "a_z%00x": Mangled,
		"+A_z[]": OtherCase | Subscript | Mangled,
	} {
		if got, ok := (Parameter{Name: written}).HasName("a_z"); !ok || got != want {
			t.Errorf("%s: got %03b, %v, want %03b", written, got, ok, want)
		}
	}
	for _, written := range []string{"", "a", "a_zz", "xa_z", "a_z+", "a_+z", "a-z", "a_.", "a%00", "a[]", "x[a_z]", "a%7Fz"} {
		if _, ok := (Parameter{Name: written}).HasName("a_z"); ok {
			t.Errorf("%s is read as a_z", written)
		}
	}
	if _, ok := (Parameter{Name: "@"}).HasName("`"); ok {
		t.Error("a character that is no letter has a lower case")
	}
}

func TestAQueryIsSplitAtEachSeparator(t *testing.T) {
	for semicolons, want := range map[bool][]Parameter{
		false: {{}, {"a=1=2;b", "a", "1=2;b"}, {}},
		true:  {{}, {"a=1=2", "a", "1=2"}, {"b", "b", ""}, {}},
	} {
		if got := slices.Collect(Parameters("&a=1=2;b&", semicolons)); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	for p := range Parameters("a&b", false) {
		if p.Name == "a" {
			break // the runtime panics if the iterator goes on
		}
	}
}

func TestOnlyPlusSignsAndWholeEscapesAreDecoded(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "a+b": "a b", "%00%aF%Af": "\x00\xaf\xaf", "+a41": " a41", "%4g%g4%4": "%4g%g4%4", "%2541": "%41",
	} {
		if got := Decode(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
