package config

import (
	_ "embed"
	"encoding/json"
	"errors"
	"reflect"
	"sync"
)

// descriptionsText holds the comments of all fields that a configuration can set, and of the filters' settings types.
// The text is a JSON object with keys such as "package.Type.Field", and is generated from the source by
// `go test ./internal/config -run Descriptions -update`.
//
//go:embed descriptions.json
var descriptionsText []byte

var descriptions = sync.OnceValue(func() map[string]string {
	var texts map[string]string
	if err := json.Unmarshal(descriptionsText, &texts); err != nil {
		panic("config: descriptions.json: " + err.Error())
	}
	return texts
})

// describe returns the comment of a struct's field, or of the type itself if field is "".
func describe(t reflect.Type, field string) string {
	if field != "" {
		f, _ := t.FieldByName(field)
		if outer := f.Index[:len(f.Index)-1]; len(outer) > 0 {
			t = t.FieldByIndex(outer).Type // the field is declared in this embedded struct
		}
		field = "." + field
	}
	return descriptions()[t.String()+field]
}

var errOnlyType = errors.New("only the type of the settings is needed")

// settingsOf returns the type into which a filter decodes its settings, or nil if the
// filter decodes none.
func settingsOf(check func(Node) error) reflect.Type {
	var settings reflect.Type
	u := uses{settings: &settings}
	// To learn the type, run the filter's check on a dummy node. When the check calls Node.Decode, the dummy records
	// the target's type and returns errOnlyType.
	_ = check(Node{doc: &document{uses: &u}})
	return settings
}
