package config

import (
	"fmt"
	"slices"

	"github.com/goccy/go-yaml"

	"github.com/cirque-lb/lb/internal/certfile"
)

// fileKeys are the keys whose values are the names of shared files, apart from the settings of filters.
var fileKeys = []string{"file", "cert", "key", "ca", "client_ca", "client_crl"}

// WrittenFiles returns the values of a text that can be names of Config.SharedFiles. It is for a client that must not
// trust a node to list them, and that knows neither the node's settings nor its filters. So every setting of a filter
// counts, but a comment or the path of a route does not. An included file that is not YAML has no such values.
func WrittenFiles(text []byte) map[string]bool {
	names := writtenFiles{}
	for _, p := range parts("", text) {
		doc, problem := open(p.file, p.text)
		var sections map[string]any
		if problem != nil || doc.root == nil || yaml.NodeToValue(doc.root, &sections) != nil {
			continue
		}
		for _, key := range objectSections {
			names.collect(key, sections[key], false)
		}
	}
	return names
}

type writtenFiles map[string]bool

func (names writtenFiles) collect(key string, value any, inFilter bool) {
	switch value := value.(type) {
	case nil:
	case map[string]any:
		for inner, v := range value {
			isFilter := key == "filters" && inner != "when" && inner != "unless"
			names.collect(inner, v, inFilter || isFilter)
		}
	case []any:
		for _, v := range value {
			names.collect(key, v, inFilter)
		}
	default:
		name := fmt.Sprint(value)
		if key == "directory" && name != "" {
			names[certfile.Name(name)] = true
		} else if (inFilter || slices.Contains(fileKeys, key)) && !certfile.IsName(name) {
			names[name] = true
		}
	}
}
