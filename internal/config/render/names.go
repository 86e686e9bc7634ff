package render

import (
	"reflect"
	"regexp"
	"strings"

	public "github.com/cirque-lb/lb/config"
)

// WithGoNames replaces the keys of settings in a message, such as node.run_dir, by their fields: Config.Node.RunDir.
func WithGoNames(message string) string {
	// Slashes and quotes count as part of a word, so that paths and quoted values stay as they are.
	return regexp.MustCompile(`[\w/"-]+(\.[\w/"-]+)+`).ReplaceAllStringFunc(message, func(word string) string {
		name, t := "Config", reflect.TypeFor[public.Config]()
		for key := range strings.SplitSeq(word, ".") {
			f, found := fieldWithKey(t, key)
			if !found {
				return word
			}
			name, t = name+"."+f.Name, f.Type
		}
		return name
	})
}

func fieldWithKey(t reflect.Type, key string) (reflect.StructField, bool) {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() == reflect.Struct {
		for f := range t.Fields() {
			if f.Tag.Get("key") == key {
				return f, true
			}
		}
	}
	return reflect.StructField{}, false
}
