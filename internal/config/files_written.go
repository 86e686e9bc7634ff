package config

import (
	"fmt"
	"slices"

	"github.com/goccy/go-yaml"

	"github.com/cirque-lb/lb/internal/certfile"
)

// fileKeys are the keys, outside filter settings, whose values name shared files.
var fileKeys = []string{"file", "cert", "key", "ca", "client_ca", "client_crl"}

// WrittenFiles returns every value in a configuration text that could be the name of a shared file. When a client
// uploads a configuration, the node tells it which files to send along. The client must not trust the node, so it
// checks that each requested name is in this set.
//
// The client does not know which filter settings are file names, so all of them are included. Comments and route paths
// are not. An included file is ignored if it is not valid YAML.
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
