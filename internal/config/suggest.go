package config

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

func keys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// keysHint lists a section's keys, as a hint for a value that should have been a mapping.
func (f field) keysHint() string {
	if f.inner == nil || f.inner.Kind() != reflect.Struct || scalarReader(f.inner) != nil {
		return ""
	}
	return "its keys are " + strings.Join(shapeOf(f.inner).keys, ", ")
}

// keyHint returns a hint for an unknown key. It first looks for a prepared hint in the keyHints table. Next it checks
// whether the key belongs in a subsection. Failing that, it suggests the valid key with the most similar spelling.
func (s *shape) keyHint(path, key string) string {
	if text, ok := hintForKey(path, key); ok {
		return text
	}
	for _, outer := range s.keys {
		if inner := s.fields[outer].inner; inner.Kind() == reflect.Struct && scalarReader(inner) == nil {
			if _, ok := shapeOf(inner).fields[key]; ok {
				return fmt.Sprintf("write %s: { %s: ... }", outer, key)
			}
		}
	}
	return nearest(key, s.keys)
}
