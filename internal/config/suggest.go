package config

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
)

func keys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// keysHint lists the keys of a section whose value has none of them.
func (f field) keysHint() string {
	if f.inner == nil || f.inner.Kind() != reflect.Struct || scalarReader(f.inner) != nil {
		return ""
	}
	return "its keys are " + strings.Join(shapeOf(f.inner).keys, ", ")
}

// keyHint returns a hint for an unknown key: the table's entry, the section that has such a
// key, or the most similar key.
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
