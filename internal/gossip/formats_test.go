package gossip

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	specs := map[string]any{}
	for _, s := range declared {
		specs[s.Name] = map[string]any{"record": s.Record(0), "chunks": s.Chunks, "compressed": s.Compressed}
	}
	golden.Check(t,
		golden.Stable("topics.json", specs),
		encoding("plain.bin", Spec{}),
		encoding("compressed-chunks.bin", Spec{Chunks: 2, Compressed: true}),
	)
}

func encoding(name string, s Spec) golden.Format {
	want := Hashes{1, 1 << 63}
	return golden.Format{Name: name, Write: func(*testing.T) []byte { return golden.Must(s.encode(want)) }, Read: func(
		t *testing.T, text []byte,
	) {
		var got Hashes
		if err := s.decode(text, &got); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v, %v, want %v", got, err, want)
		}
	}}
}

func TestEveryTopicHasAGoldenFile(t *testing.T) {
	found := map[string]bool{}
	for _, packages := range []string{"*", "internal/*", "daemon/internal/*"} {
		for _, path := range golden.Must(filepath.Glob(filepath.Join("../..", packages, golden.Dir, "*", "topic-*.json"))) {
			found[filepath.Base(path)] = true
		}
	}
	for _, s := range declared {
		if !found["topic-"+s.Name+".json"] && !slices.Contains(HealthDown[1:], s) { // shards have one type
			t.Errorf("the topic %s has no golden file; add gossiptest.Format to formats_test.go in the package of its type", s.Name)
		}
	}
}
