package manual

import (
	"bytes"
	"os"
	"testing"
)

// Check fails if a file differs from the wanted text. With UPDATE=1 in the environment, it
// writes the file first.
func Check(t *testing.T, file string, want []byte) {
	t.Helper()
	if os.Getenv("UPDATE") != "" {
		if err := os.WriteFile(file, want, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(file)
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s is not what the code says (%v); make generate writes it", file, err)
	}
}
