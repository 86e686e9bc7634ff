// Package repo tests the rules of the repository: levels and sizes of packages, prose, and the Makefile.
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
