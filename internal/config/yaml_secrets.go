package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/goccy/go-yaml/ast"
)

// checkSecret matches the paths of the settings that may hold a health check's credentials.
var checkSecret = regexp.MustCompile(`^/pools/[^/]+/check/((mysql|postgres|redis)/password|headers/.+|(steps/)?send(_hex)?)$`)

// maskedSecret replaces each secret. It is a valid value for all of those settings.
const maskedSecret = "00"

// MaskCheckSecrets masks the credentials in a document's health checks: passwords, header values, and the texts that
// checks send. The result is a valid document with the same line numbers. If a YAML alias shares a credential with a
// setting that is not secret, the credential stays unmasked.
//
// If one of the document's files cannot be masked safely, it stays unchanged, and the error names it. The returned
// document is still valid.
func MaskCheckSecrets(file string, text []byte) (masked []byte, err error) {
	files := parts(file, text)
	for i, f := range files {
		if lacksCheckSecrets(string(f.text)) {
			continue
		}
		if masked, ok := maskPart(f); ok {
			files[i].text = masked
		} else {
			err = fmt.Errorf("%s: write each password, header and sent text of a check on a line of its own, in quotes", f.file)
		}
	}
	return joinParts(files), err
}

// lacksCheckSecrets is a quick test that lets most files and pools skip the parser.
func lacksCheckSecrets(text string) bool {
	has := func(key string) bool { return strings.Contains(text, key) }
	return !has("check") || !has("password") && !has("headers") && !has("send")
}

// maskPart masks the secrets in one file. It then parses the result and compares the result with the original, in case
// a wrong position from the parser has changed another setting.
func maskPart(f part) ([]byte, bool) {
	doc, problem := outline(f.file, f.text, lacksCheckSecrets)
	if problem != nil {
		return nil, false
	}
	values := doc.leaves(nil, "", doc.root)
	secret := map[ast.Node]bool{}
	for _, v := range values {
		soFar, seen := secret[v.node]
		secret[v.node] = (soFar || !seen) && strings.TrimSpace(v.text) != "" && checkSecret.MatchString(v.path)
	}
	changed := false
	// Go backwards, so that masking a value does not shift the columns of the values that are still to be masked.
	for _, v := range slices.Backward(values) {
		if secret[v.node] && !v.aliased {
			changed = true
			maskScalar(doc.lines, v)
		}
	}
	if !changed {
		return f.text, true
	}
	text := []byte(strings.Join(doc.lines, "\n"))
	masked, problem := outline(f.file, text, lacksCheckSecrets)
	return text, problem == nil && slices.EqualFunc(values, masked.leaves(nil, "", masked.root), func(want, got leaf) bool {
		if secret[want.node] {
			want.text = maskedSecret
		}
		return got.path == want.path && got.text == want.text
	})
}

// leaf is a scalar together with the key path that leads to it. With YAML aliases, several paths can lead to the same
// scalar. Each path then has its own leaf.
type leaf struct {
	node    ast.Node
	path    string // the keys that lead to the scalar, such as /pools/db/check/send
	text    string
	aliased bool // the path goes through an alias; the scalar itself is written earlier, at the anchor
}

// leaves appends the scalars below a node, in the order of the document.
func (d *document) leaves(all []leaf, path string, n ast.Node) []leaf {
	switch n := n.(type) {
	case *ast.AnchorNode:
		return d.leaves(all, path, n.Value)
	case *ast.AliasNode:
		for _, v := range d.leaves(nil, path, d.anchors[n]) {
			v.aliased = true
			all = append(all, v)
		}
	case ast.MapNode:
		for it := n.MapRange(); it.Next(); {
			key, _ := scalarText(it.Key())
			all = d.leaves(all, path+"/"+key, it.Value())
		}
	case *ast.SequenceNode:
		for _, item := range n.Values {
			all = d.leaves(all, path, item)
		}
	default:
		text, _ := scalarText(n)
		all = append(all, leaf{node: n, path: path, text: text})
	}
	return all
}

// maskScalar replaces a scalar with maskedSecret, and blanks any continuation lines.
func maskScalar(lines []string, v leaf) {
	at := v.node.GetToken().Position
	if at.Line < 1 || at.Line > len(lines) {
		return
	}
	lines = lines[at.Line-1:]
	start := 0
	for range at.Column - 1 {
		_, size := utf8.DecodeRuneInString(lines[0][start:])
		start += size
	}
	last, end, found := scalarEnd(lines, start, v)
	if !found {
		return
	}
	rest := lines[last][end:]
	clear(lines[1 : last+1])
	lines[0] = lines[0][:start] + `"` + maskedSecret + `"`
	if last > 0 && rest != "" {
		rest = strings.Repeat(" ", end) + rest
	}
	lines[last] += rest
}

// scalarEnd returns the line and byte offset at which a scalar ends. The scalar starts in lines[0] at offset start.
func scalarEnd(lines []string, start int, v leaf) (line, end int, found bool) {
	end = start
	if _, isBlock := v.node.(*ast.LiteralNode); isBlock {
		line, end = 1, 0
	} else if quoted(v.node) {
		source := ""
		for ; line < len(lines); line, start = line+1, 0 {
			source += lines[line][start:] + " "
			if n := quotedLength(source); n > 0 {
				return line, len(lines[line]) + 1 - (len(source) - n), true
			}
		}
		return 0, 0, false
	}
	// Match an unquoted scalar word by word, because its value differs from the source text only in white space.
	for word := range strings.FieldsSeq(v.text) {
		for line < len(lines) && strings.TrimSpace(lines[line][end:]) == "" {
			line, end = line+1, 0
		}
		if line == len(lines) || !strings.HasPrefix(strings.TrimSpace(lines[line][end:]), word) {
			return 0, 0, false
		}
		end += strings.Index(lines[line][end:], word) + len(word)
	}
	return line, end, true
}
