package config

import (
	"unicode/utf8"

	"github.com/goccy/go-yaml/token"
)

// joinColons repairs list elements such as [127.0.0.1:80] inside a flow mapping. The scanner splits such an element at
// the colon, although a colon ends a key only before white space (YAML 1.2 section 7.3.3).
func joinColons(tokens token.Tokens) token.Tokens {
	out := make(token.Tokens, 0, len(tokens))
	var open []token.Type // brackets and braces, outermost first
	for i := 0; i < len(tokens); i++ {
		t := tokens[i]
		switch t.Type {
		case token.MappingStartType, token.SequenceStartType:
			open = append(open, t.Type)
		case token.MappingEndType, token.SequenceEndType:
			open = open[:max(0, len(open)-1)]
		case token.MappingValueType:
			inList := len(open) > 0 && open[len(open)-1] == token.SequenceStartType
			if !inList || i+1 == len(tokens) || !isPlain(tokens[i+1]) || !adjacent(t, tokens[i+1]) {
				break
			}
			head := out[len(out)-1]
			switch {
			case isPlain(head) && adjacent(head, t):
				out = out[:len(out)-1]
			// The element begins with the colon, as in [:80].
			case head.Type == token.SequenceStartType || head.Type == token.CollectEntryType:
				head = token.String("", "", t.Position)
			default:
				out.Add(t)
				continue
			}
			i++
			t = token.String(head.Value+":"+tokens[i].Value, head.Origin+":"+tokens[i].Origin, head.Position)
		}
		out.Add(t)
	}
	return out
}

func isPlain(t *token.Token) bool { return t.Indicator == token.NotIndicator }

// adjacent reports whether b follows a without white space.
func adjacent(a, b *token.Token) bool {
	return a.Position.Line == b.Position.Line && a.Position.Column+utf8.RuneCountInString(a.Value) == b.Position.Column
}
