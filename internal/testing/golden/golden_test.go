package golden

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyAddedMembersLoseNothing(t *testing.T) {
	released := decode([]byte(`{"a":[{"b":18446744073709551615,"c":"text"}]}`))
	for now, want := range map[string]int{
		`{"a":[{"b":18446744073709551615,"c":"text","d":1}],"e":1}`: 0,
		`{"a":[{"b":18446744073709551615,"renamed":"text"}]}`:       1,
		`{"a":[{"b":18446744073709551614,"c":["text"]}]}`:           2,
		`{"a":[]}`: 1,
		`{"a":{}}`: 1,
		`null`:     1,
	} {
		if got := losses("", released, decode([]byte(now))); len(got) != want {
			t.Errorf("%s has lost %q, want %d losses", now, got, want)
		}
	}
}

func TestAnExampleHasEveryField(t *testing.T) {
	type inner struct {
		Small uint8 `json:"small,omitempty"`
	}
	type node struct {
		inner
		Children map[string][]*node `json:"children,omitempty"`
	}
	if got, want := string(encode(Example[node]())), "{\n\"children\": {\"text\":[{}]},\n\"small\": 255\n}\n"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAGoldenFileIsNeverReplaced(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("GOLDEN", "1.0.0")
	Check(t, Stable("names.json", map[string]int{"a": 1}))
	Check(t, Stable("names.json", map[string]int{"a": 1, "b": 2}))
	if got := string(Must(os.ReadFile(filepath.Join(Dir, "1.0.0", "names.json")))); got != "{\n\"a\": 1\n}\n" {
		t.Errorf("the file has %s", got)
	}
}
