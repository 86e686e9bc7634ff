package config

import (
	"os"
	"slices"
	"testing"
)

// The full example has every key, so a new key for a file fails here until fileKeys has it.
func TestWrittenFilesHasEachSharedFile(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../examples/full.yaml")
	if err != nil {
		t.Fatal(err)
	}
	c, err := Parse(text, Options{})
	if err != nil {
		t.Fatal(err)
	}
	shared, written := slices.Collect(c.SharedFiles(nil)), WrittenFiles(text)
	if len(shared) == 0 {
		t.Fatal("the example names no file")
	}
	for _, name := range shared {
		if !written[name] {
			t.Errorf("%s is missing", name)
		}
	}
}
