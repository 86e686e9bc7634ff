// Command codehash reads the output of "git ls-tree -r", and prints one hash for the listed files of the work tree. It
// ignores the comments and the layout of Go files, so that a better comment does not make test/release repeat its suites.
// Directives such as //go:build count as code.
package main

import (
	"bufio"
	"crypto/sha256"
	"fmt"
	"go/scanner"
	"go/token"
	"io"
	"log"
	"os"
	"regexp"
	"strings"
)

// directive matches the comments that the go command or the compiler acts on. Cirque does not use cgo.
var directive = regexp.MustCompile(`^(//go:|//\s*\+build|/[/*]line )`)

func main() {
	hash, entries := sha256.New(), bufio.NewScanner(os.Stdin)
	for entries.Scan() {
		_, path, _ := strings.Cut(entries.Text(), "\t")
		if !strings.HasSuffix(path, ".go") {
			fmt.Fprintln(hash, entries.Text()) // the entry includes git's hash of the content
			continue
		}
		fmt.Fprintln(hash, path)
		if err := writeTokens(hash, path); err != nil {
			log.Fatal(err)
		}
	}
	if err := entries.Err(); err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%.6x\n", hash.Sum(nil))
}

// writeTokens writes each token and directive of a Go file on its own line.
func writeTokens(w io.Writer, path string) error {
	source, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var s scanner.Scanner
	var errs scanner.ErrorList
	s.Init(token.NewFileSet().AddFile(path, -1, len(source)), source, errs.Add, scanner.ScanComments)
	for {
		_, kind, text := s.Scan()
		if kind == token.EOF {
			return errs.Err()
		}
		if kind != token.COMMENT || directive.MatchString(text) {
			fmt.Fprintf(w, "%s %q\n", kind, text)
		}
	}
}
