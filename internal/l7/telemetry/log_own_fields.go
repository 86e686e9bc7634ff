package telemetry

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/l7"
)

// Bounds of the fields that filters add to a line.
const (
	MaxOwnFields = 16
	maxOwnName   = 64      // bytes
	maxOwnText   = 1 << 10 // bytes
)

// OwnFields are the fields that filters add to the line of a request.
type OwnFields []l7.Field

// Set stores a copy of a field. It reports false if the name is invalid or there are too many fields.
func (all *OwnFields) Set(name, text string) bool {
	i := slices.IndexFunc(*all, func(f l7.Field) bool { return f.Name == name })
	if i < 0 {
		i = len(*all)
		if i >= MaxOwnFields || !isOwnName(name) {
			return false
		}
		*all = append(*all, l7.Field{Name: strings.Clone(name)})
	}
	(*all)[i].Value = strings.Clone(cutText(text, maxOwnText))
	return true
}

// isOwnName reports whether a filter may give this name to a field or a histogram.
func isOwnName(name string) bool {
	return name != "" && len(name) <= maxOwnName && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") == ""
}
