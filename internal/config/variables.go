package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"

	"github.com/cirque-lb/lb/internal/textfile"
)

// Variables holds the values in the file that node.variables_file names. They are secrets, and must not be saved, shared
// or put into the environment of a process.
type Variables map[string]string

// Lookup returns the value of a variable from the file, or else from the environment. It suits Options.Lookup.
func (v Variables) Lookup(name string) (string, bool) {
	if value, ok := v[name]; ok {
		return value, true
	}
	return os.LookupEnv(name)
}

// maxVariablesFile bounds the size of a file of variables, in bytes.
const maxVariablesFile = 1 << 20

// VariablesOf reads the file that a document names in node.variables_file. The rest of the document may have errors. The
// result is nil if the document names no file, and also if the file does not exist and mayBeMissing is set. The error is
// an Errors, and quotes nothing from the file.
func VariablesOf(file string, text []byte, mayBeMissing bool) (Variables, error) {
	doc, place := findVariablesFile(file, parts(file, text)[0].text)
	if place == nil {
		return nil, nil
	}
	name, _ := scalarText(place)
	if !path.IsAbs(name) || hasVariable(name) {
		return nil, Errors{doc.errorNode(place, CodePath, "node.variables_file must be an absolute path without variables",
			"write a path such as /etc/lbd/variables")}
	}
	v, err := ReadVariables(name)
	switch {
	case err == nil, errors.As(err, new(Errors)):
		return v, err
	case mayBeMissing && errors.Is(err, os.ErrNotExist):
		return nil, nil
	}
	return nil, Errors{doc.errorNode(place, CodeFileRead, fmt.Sprintf("cannot read %s: %s", name, plainCause(err)),
		"the file must exist, and the user of this command must be able to read it")}
}

// findVariablesFile returns the value of node.variables_file, or nil. It ignores errors, because Parse reports them.
func findVariablesFile(file string, text []byte) (*document, ast.Node) {
	const key = "variables_file"
	if !bytes.Contains(text, []byte(key)) {
		return nil, nil
	}
	e := newExpander(file, text, nil, func(file string, text []byte) (*document, *Error) { return outline(file, text, omitAll) })
	if e == nil {
		return nil, nil
	}
	d := newDecoder(e.doc, map[any]Node{})
	root, _ := d.plain(e.doc.root)
	return e.doc, d.valueAt(d.valueAt(root, "node"), key)
}

// valueAt returns the value of a key, or nil if n is not a mapping with that key.
func (d *decoder) valueAt(n ast.Node, key string) ast.Node {
	if n == nil {
		return nil
	}
	entries, _ := d.entries(n, field{key: key})
	for _, e := range entries {
		if e.key == key {
			value, _ := d.plain(e.node.Value)
			return value
		}
	}
	return nil
}

// ReadVariables reads a file of at most 1 MiB with lines NAME=VALUE. The value is the rest of the line, including any
// quotes and spaces. The last value of a name counts. Blank lines and lines that begin with # are skipped. Any other line
// results in an Errors.
func ReadVariables(file string) (Variables, error) {
	switch info, err := os.Stat(file); {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, errors.New("it is not a regular file")
	case info.Size() > maxVariablesFile:
		return nil, fmt.Errorf("it has more than %d bytes", maxVariablesFile)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	v := Variables{}
	for number, line := range textfile.Lines(textfile.Decode(text)) {
		line = strings.TrimLeft(line, " \t")
		if line == "" || line[0] == '#' {
			continue
		}
		m := assignment.FindStringSubmatch(line)
		if m == nil {
			hint := "write NAME=VALUE on one line, without `export` and without a space before the ="
			if strings.Contains(line, "\x00") {
				hint = "it " + textfile.ErrNUL.Error()
			}
			return nil, Errors{{Code: CodeFileContent, File: file, Line: number, Column: 1, Message: "this line does not set a variable",
				Hint: hint}}
		}
		v[m[1]] = m[2]
	}
	return v, nil
}

var assignment = regexp.MustCompile(`^([A-Za-z_]\w*)=(.*)$`)

// LacksVariable reports whether an error from Parse names a variable that is not set or is empty.
func LacksVariable(err error) bool {
	es, _ := errors.AsType[Errors](err)
	return slices.ContainsFunc(es, func(e *Error) bool { return e.Variable != "" })
}
