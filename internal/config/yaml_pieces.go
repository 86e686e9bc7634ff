package config

import (
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
)

// piece is the text of one pool, or of one certificate entry in a listener. A document can have thousands of pieces, so
// the YAML parser gets only those that a caller needs.
//
// The text is cut into pieces by indentation alone, which could be misleading. So the first and last piece of each list
// are always parsed, to check that the list really is where it seemed to be.
type piece struct {
	text    string
	line    int
	start   int // byte offset in the document
	omitted bool
}

// omitter reports whether the parser may skip a piece. A nil omitter skips none.
type omitter func(text string) bool

func omitAll(string) bool { return true }

// findPieces returns the lists of pools and certificates in which each entry begins on its own line.
func findPieces(source string, omit omitter) (lists [][]piece) {
	if hasMark(source, '&') && hasMark(source, '*') {
		return nil // skip nothing, because an alias might refer to an anchor in a skipped piece
	}
	at, number, section := 0, 1, ""
	for line := range strings.Lines(source) {
		at, number = at+len(line), number+1
		if line[0] != ' ' && !isBlank(line) {
			section = line
		}
		isPools := hasNoValue(line, "pools:")
		if !isPools && !(strings.HasPrefix(section, "listeners:") && hasNoValue(strings.TrimLeft(line, " "), "certificates:")) {
			continue
		}
		entries := findBlock(source[at:], number)
		if len(entries) < 3 || isPools && len(entries) > maxKeys {
			continue
		}
		if last := len(lists) - 1; last >= 0 && lists[last][len(lists[last])-1].start > at-len(line) {
			continue // this line is inside the last list
		}
		list := make([]piece, len(entries))
		for i, e := range entries {
			text := source[at+e.start : at+e.end]
			list[i] = piece{text, e.line, at + e.start, omit != nil && i > 0 && i < len(entries)-1 && omit(text)}
		}
		lists = append(lists, list)
	}
	return lists
}

// omittedSpans returns the places of the pieces that the parser skips.
func omittedSpans(lists [][]piece) (all []span) {
	for _, list := range lists {
		for _, p := range list {
			switch last := len(all) - 1; {
			case !p.omitted:
			case last >= 0 && all[last].end == p.start:
				all[last].end += len(p.text)
			default:
				all = append(all, span{p.start, p.start + len(p.text)})
			}
		}
	}
	return all
}

// placePieces matches each list of pieces to its parsed YAML node, and stores the pairs in d.pieces. The lists were
// found by indentation alone. It returns false if the parser did not find one of them in the expected lines.
func (d *document) placePieces(lists [][]piece) bool {
	d.pieces = map[ast.Node][]piece{}
	if len(lists) == 0 {
		return true
	}
	byLine := map[int][]piece{}
	for _, list := range lists {
		byLine[list[0].line] = list
	}
	place := func(n ast.Node, entries []ast.Node) {
		if list := byLine[firstToken(n).Position.Line]; list != nil && beginIn(entries, list) {
			d.pieces[n] = list
		}
	}
	if pools, ok := d.find("pools").(*ast.MappingNode); ok && !pools.IsFlowStyle {
		var keys []ast.Node
		for _, m := range pools.Values {
			keys = append(keys, m.Key)
		}
		place(pools, keys)
	}
	if listeners, ok := d.find("listeners").(*ast.MappingNode); ok {
		for _, m := range listeners.Values {
			if list, ok := (Node{d, m.Value}).Key("tls").Key("certificates").node.(*ast.SequenceNode); ok && !list.IsFlowStyle {
				place(list, list.Values)
			}
		}
	}
	return len(d.pieces) == len(lists)
}

// beginIn reports whether the parsed nodes match the pieces one to one, ignoring skipped pieces. Each node must begin
// within the lines of its piece.
func beginIn(nodes []ast.Node, list []piece) bool {
	for _, p := range list {
		if p.omitted {
			continue
		}
		if len(nodes) == 0 {
			return false
		}
		if line := firstToken(nodes[0]).Position.Line; line < p.line || line > p.line && line >= p.line+strings.Count(p.text, "\n") {
			return false
		}
		nodes = nodes[1:]
	}
	return len(nodes) == 0
}

// tokensIn returns the number of tokens in the lines [from, to).
func (d *document) tokensIn(from, to int) int {
	first, _ := slices.BinarySearch(d.tokenLines, int32(from))
	end, _ := slices.BinarySearch(d.tokenLines, int32(to))
	return end - first
}

// otherPools returns an omitter for callers that need only the named pool. It skips all certificates, and every pool
// that clearly has a different name.
func otherPools(pool string) omitter {
	return func(text string) bool {
		text = strings.TrimLeft(text, " ")
		name, _, _ := strings.Cut(text, ":")
		return text[0] == '-' || name != pool && validName(name)
	}
}
