package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"

	"github.com/cirque-lb/lb/internal/textfile"
)

// Include reads the files that the `include` key lists, and appends them to the text. It comments out the key, so that
// the result is self-contained. To split the result into files again, call parts().
//
// File patterns may be relative to the main file's directory. They may also contain variables, whose values come from
// lookup. Include expands no other variables, so call Expand afterwards. On failure, Include returns the unchanged text
// and an Errors.
func Include(file string, text []byte, lookup func(name string) (string, bool)) ([]byte, error) {
	text, _, err := include(file, text, lookup)
	return text, err
}

// FileOfPool returns the name of the file that defines a pool: the main file, or one that it includes.
// The arguments are those of Include. The error is ErrNoPool, or that of Include.
//
// It considers only the files that it has read itself. The separators in a text are no proof of where a part came from,
// because any file may contain such a line, for example after `lbctl config show >lbd.yaml`.
func FileOfPool(file string, text []byte, lookup func(name string) (string, bool), pool string) (string, error) {
	_, included, err := include(file, text, lookup)
	if err != nil {
		return "", err
	}
	for _, p := range append([]part{{file, text}}, included...) {
		if !bytes.Contains(p.text, []byte(pool)) {
			continue
		}
		if _, err := newEdit(p.text, pool); !errors.Is(err, ErrNoPool) {
			return p.file, nil
		}
	}
	return "", fmt.Errorf("pool %s: %w", pool, ErrNoPool)
}

// include implements Include, and also returns the files that it has read.
func include(file string, text []byte, lookup func(name string) (string, bool)) ([]byte, []part, error) {
	text = textfile.Decode(text)
	main := parts(file, text)[0].text
	if !bytes.Contains(main, []byte("include")) {
		return text, nil, nil
	}
	e := newExpander(file, main, lookup, outlineVariables)
	if e == nil {
		return text, nil, nil // Parse reports the problem
	}
	root, ok := e.doc.root.(*ast.MappingNode)
	if !ok {
		return text, nil, nil
	}
	at := slices.IndexFunc(root.Values, func(m *ast.MappingValueNode) bool { key, _ := scalarText(m.Key); return key == "include" })
	if at < 0 {
		return text, nil, nil
	}
	in := includer{decoder: newDecoder(e.doc, map[any]Node{}), seen: map[string]bool{}}
	in.isNew(file)
	in.text = append(e.doc.withoutKey(root, at), text[len(main):]...)
	var patterns []string
	in.at("include", root.Values[at].Value, reflect.ValueOf(&patterns).Elem(), shapeOf(reflect.TypeFor[Config]()).fields["include"])
	for i := 0; i < len(patterns) && len(in.errs) == 0; i++ {
		place := in.places[&patterns[i]].node
		if pattern := e.value(place, patterns[i]); len(e.errs) == 0 {
			in.include(place, pattern)
		}
	}
	if err := append(in.errs, e.errs...).sorted(); err != nil {
		return text, nil, err
	}
	return in.text, in.files, nil
}

// includer appends included files to a text.
type includer struct {
	*decoder
	text  []byte
	files []part
	seen  map[string]bool // by absolute path
}

func (in *includer) include(place ast.Node, pattern string) {
	if !filepath.IsAbs(pattern) {
		pattern = filepath.Join(filepath.Dir(in.doc.file), pattern)
	}
	files, err := matchingFiles(pattern)
	if err != nil {
		in.errorf(place, CodeInclude, "the directory must exist, and only the name of the file can have wildcards",
			"cannot include %s: %s", pattern, plainCause(err))
	}
	for _, file := range files {
		if !in.isNew(file) {
			continue
		}
		text, err := readIncluded(file, maxDocument-len(in.text))
		if err != nil {
			in.errorf(place, CodeInclude, "", "cannot include %s: %s", file, plainCause(err))
			continue
		}
		p := part{file, text}
		in.text, in.files = p.appendTo(in.text), append(in.files, p)
	}
}

// isNew reports whether a file is neither the main file nor included already, and records the file as seen.
func (in *includer) isNew(file string) bool {
	if absolute, err := filepath.Abs(file); err == nil {
		file = absolute
	}
	seen := in.seen[file]
	in.seen[file] = true
	return !seen
}

// matchingFiles returns the files that match a pattern, sorted by name. Wildcards skip hidden files, such as editors'
// lock files. Unlike filepath.Glob, matchingFiles fails if the directory is missing or unreadable. If it returned no
// files instead, a reload would remove all sites that the directory defines.
func matchingFiles(pattern string) (files []string, err error) {
	dir, name := filepath.Dir(pattern), filepath.Base(pattern)
	if !strings.ContainsAny(name, "*?[") {
		if _, err := os.Stat(dir); err != nil {
			return nil, err
		}
		return []string{pattern}, nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		matches, err := filepath.Match(name, e.Name())
		if err != nil {
			return nil, err
		}
		if matches && !e.IsDir() && !strings.HasPrefix(e.Name(), ".") {
			files = append(files, filepath.Join(dir, e.Name()))
		}
	}
	return files, nil
}

// readIncluded reads a file, which must not exceed the given size in bytes. It rejects an empty file, because that is
// probably the result of a failed write.
func readIncluded(file string, room int) ([]byte, error) {
	switch info, err := os.Stat(file); {
	case err != nil:
		return nil, err
	case info.IsDir():
		return nil, errors.New("it is a directory; append /*.yaml")
	case !info.Mode().IsRegular():
		return nil, errors.New("it is not a regular file")
	case info.Size() > int64(room):
		return nil, fmt.Errorf("all files together have more than %d bytes", maxDocument)
	}
	content, err := os.ReadFile(file)
	text := textfile.Decode(content)
	if err == nil && len(bytes.TrimSpace(text)) == 0 {
		err = errors.New("it is empty; write a comment into it if that is intended")
	}
	return text, err
}

// withoutKey returns the text with one top-level key commented out, or blanked out if the root is in flow style. All
// other keys keep their lines and columns.
func (d *document) withoutKey(root *ast.MappingNode, index int) []byte {
	lines := slices.Clone(d.lines)
	from, next := firstToken(root.Values[index]).Position, root.End
	if index+1 < len(root.Values) {
		next = firstToken(root.Values[index+1])
	}
	for n := from.Line; n <= len(lines) && (next == nil || n <= next.Position.Line); n++ {
		last := next != nil && n == next.Position.Line
		switch text := strings.TrimSpace(lines[n-1]); {
		case root.IsFlowStyle:
			line := []rune(lines[n-1])
			for i := range line {
				if (n > from.Line || i+1 >= from.Column) && (!last || i+1 < next.Position.Column) {
					line[i] = ' '
				}
			}
			lines[n-1] = string(line)
		case !last && text != "" && text[0] != '#':
			lines[n-1] = "# " + lines[n-1]
		}
	}
	return []byte(strings.Join(lines, "\n"))
}
