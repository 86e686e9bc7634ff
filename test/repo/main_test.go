// Package repo tests the rules of the repository: forbidden imports, and the modules of the examples.
package repo

import (
	"log"
	"os"
	"testing"
)

// TestMain makes all paths relative to the root of the repository.
func TestMain(m *testing.M) {
	if err := os.Chdir("../.."); err != nil {
		log.Fatal(err)
	}
	m.Run()
}
