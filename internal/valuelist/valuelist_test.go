package valuelist

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestAListHasOneValueOnEachLine(t *testing.T) {
	for _, test := range []struct {
		text    string
		want    []string
		problem string
	}{
		{"\ufeff# crawlers\r\n\r\n Some Bot \r\n\t\r\nC#bot", []string{"Some Bot", "C#bot"}, ""},
		{"\xff\xfea\x00\n\x00", []string{"a"}, ""},
		{"a\nb\tc\nd", []string{"a", "d"}, "line 2 has a tab"},
		{"a\x00\n\x00", nil, "line 1 has a NUL"},
		{"caf\xe9\nb", []string{"b"}, "line 1 is not valid UTF-8"},
		{"\n<!DOCTYPE html>\nNot Found\n", nil, "line 2 begins like HTML"},
	} {
		got, err := Parse([]byte(test.text))
		if !slices.Equal(got, test.want) || (err == nil) != (test.problem == "") || !strings.Contains(fmt.Sprint(err), test.problem) {
			t.Errorf("%q: got %q and %v, want %q and %q", test.text, got, err, test.want, test.problem)
		}
	}
}

func TestTheSetsAgreeWithASearchForEachWord(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		words := rapid.SliceOfN(rapid.StringMatching(`[abcA]{2,6}`), 0, 12).Draw(t, "words")
		parts, whole := Substrings(words), Whole(words)
		for _, value := range append(rapid.SliceOfN(rapid.StringMatching(`[abcB]{0,12}`), 100, 100).Draw(t, "values"), words...) {
			want := slices.ContainsFunc(words, func(w string) bool { return strings.Contains(strings.ToLower(value), strings.ToLower(w)) })
			if parts.Matches(value) != want || whole.Matches(value) != slices.Contains(words, value) {
				t.Fatalf("%q: Substrings says %v, and Whole says %v", value, parts.Matches(value), whole.Matches(value))
			}
		}
	})
}

func BenchmarkSubstrings(b *testing.B) {
	const browser = "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/142.0.0.0 Safari/537.36"
	for _, count := range []int{1, 165, 100000} {
		random, words := rand.New(rand.NewPCG(1, 1)), make([]string, count)
		for i := range words {
			for range 6 {
				words[i] += string(rune('a' + random.IntN(26)))
			}
			words[i] += "bot"
		}
		set := Substrings(words)
		b.Run(fmt.Sprint(count), func(b *testing.B) {
			for b.Loop() {
				set.Matches(browser)
			}
		})
	}
}
