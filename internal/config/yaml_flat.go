package config

import (
	"fmt"

	"github.com/goccy/go-yaml/token"
)

// The limits of a list of backends.
const (
	maxFlatWord    = 128 // bytes; the address of a Unix socket is shorter
	maxFlatDepth   = 3
	maxFlatEntries = 4 * MaxBackends // allows for each backend's list entry and its keys
)

// checkFlat rejects tokens that cannot occur in a list of backends. Such a list can come from an untrusted registry,
// and a crafted list could exhaust memory. That is because the parser's memory for each value grows with the value's
// depth and with the keys around it.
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
