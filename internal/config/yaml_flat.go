package config

import (
	"fmt"

	"github.com/goccy/go-yaml/token"
)

// The limits of a list of backends.
const (
	maxFlatWord    = 128 // bytes; the address of a Unix socket is shorter
	maxFlatDepth   = 3
	maxFlatEntries = 4 * MaxBackends // each backend counts once for its list entry, and once for each comma in it
)

// checkFlat rejects a list of backends that has deep nesting, very long words or too many entries. The list may come
// from an untrusted registry, which could otherwise make the parser exhaust memory. The parser needs more memory for a
// value the more deeply it is nested, and the longer its parent keys are.
func (d *document) checkFlat(tokens token.Tokens) *Error {
	if !d.flat {
		return nil
	}
	var nested nesting
	dashColumn, entries := 0, 0
	for _, t := range tokens {
		if len(t.Value) > maxFlatWord && t.Type != token.CommentType {
			return d.errorAt(t.Position.Line, t.Position.Column, 1, CodeTooLarge,
				fmt.Sprintf("a key or value has more than %d bytes", maxFlatWord), "")
		}
		if t.Type == token.SequenceEntryType || t.Type == token.CollectEntryType {
			entries++
			if entries > maxFlatEntries {
				return d.errorToken(t, CodeTooLarge, fmt.Sprintf("the list has more than %d backends", MaxBackends), "")
			}
		}
		if t.Type == token.SequenceEntryType && dashColumn == 0 {
			dashColumn = t.Position.Column
		}
		innerList := t.Type == token.SequenceEntryType && t.Position.Column != dashColumn
		if nested.tooDeep(t) || innerList || t.Type == token.MappingKeyType || nested.flow > maxFlatDepth ||
			len(nested.blocks) > maxFlatDepth {
			return d.errorToken(t, CodeTooDeep, "values are nested too deeply for a list of backends",
				"list addresses, or mappings with the key address")
		}
	}
	return nil
}
