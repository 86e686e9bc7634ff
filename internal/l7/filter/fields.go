package filter

import (
	"strings"

	"github.com/cirque-lb/lb/l7"
)

// replaceFields removes all fields with the given names from h, and then appends fields.
func replaceFields(h *l7.Header, names []string, fields l7.Header) {
	for _, name := range names {
		h.Del(name)
	}
	*h = append(*h, fields...)
}

// addVary adds a header name to Vary, unless it is already listed.
func addVary(h *l7.Header, name string) {
	for _, f := range *h {
		if strings.EqualFold(f.Name, "vary") && (hasToken(f.Value, name) || hasToken(f.Value, "*")) {
			return
		}
	}
	h.Add("Vary", name)
}

// hasToken reports whether a comma-separated list contains a token, with or without
// parameters or a value.
func hasToken(list, token string) bool {
	for list != "" {
		var item string
		item, list, _ = strings.Cut(list, ",")
		if end := strings.IndexAny(item, ";="); end >= 0 {
			item = item[:end]
		}
		if strings.EqualFold(strings.TrimSpace(item), token) {
			return true
		}
	}
	return false
}

// isNamed reports whether f has the given name, ignoring case.
func isNamed(f *l7.Field, name string) bool {
	return len(f.Name) == len(name) && strings.EqualFold(f.Name, name)
}
