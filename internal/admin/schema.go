package admin

import (
	"encoding"
	"encoding/json"
	"reflect"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// object is a JSON object of a schema.
type object = map[string]any

// schemas describes Go types in JSON Schema (2020-12), as encoding/json writes those types. Each named struct is
// described once, under defs.
type schemas struct {
	refs string // the prefix of each $ref value, such as "#/$defs/"
	defs object
}

var textMarshaler = reflect.TypeFor[encoding.TextMarshaler]()

func (s *schemas) of(t reflect.Type) object {
	switch {
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case t == reflect.TypeFor[json.RawMessage]():
		return object{}
	case t == reflect.TypeFor[[]byte]():
		return object{"type": "string", "contentEncoding": "base64"}
	case t.Implements(textMarshaler), reflect.PointerTo(t).Implements(textMarshaler):
		return object{"type": "string"}
	}
	switch t.Kind() {
	case reflect.Pointer:
		return s.of(t.Elem())
	case reflect.String:
		return object{"type": "string"}
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Int, reflect.Int64, reflect.Uint64, reflect.Uint32, reflect.Uint16, reflect.Uint8:
		return object{"type": "integer"}
	case reflect.Float64:
		return object{"type": "number"}
	case reflect.Slice, reflect.Array:
		return object{"type": "array", "items": s.of(t.Elem())}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": s.of(t.Elem())}
	case reflect.Interface:
		return object{}
	case reflect.Struct:
		return s.named(t)
	}
	panic("admin: no schema for " + t.String())
}

// named returns a reference to the definition of a struct.
func (s *schemas) named(t reflect.Type) object {
	if t.Name() == "" {
		return s.structure(t)
	}
	if s.defs[t.Name()] == nil {
		s.defs[t.Name()] = object{} // a placeholder, so that a recursive type does not recurse forever
		s.defs[t.Name()] = s.structure(t)
	}
	return object{"$ref": s.refs + t.Name()}
}

func (s *schemas) structure(t reflect.Type) object {
	properties, required := object{}, []string{}
	for _, f := range reflect.VisibleFields(t) {
		if f.Anonymous || !f.IsExported() {
			continue // skip an embedded struct itself; VisibleFields lists its fields separately
		}
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if name == "-" {
			continue
		}
		if name == "" {
			name = f.Name
		}
		properties[name] = s.of(f.Type)
		if !strings.Contains(options, "omitempty") && !strings.Contains(options, "omitzero") {
			required = append(required, name)
		}
	}
	out := object{"type": "object", "properties": properties, "additionalProperties": false}
	if len(required) > 0 {
		out["required"] = required
	}
	return out
}

// outputs lists the types that lbctl prints with -o json, by the name of their schema.
var outputs = map[string]any{
	"status": Status{}, "listeners": []Listener{}, "routes": []Route{}, "pools": []Pool{}, "services": []Service{},
	"nodes": []Node{}, "backends": []Backend{}, "certificates": []api.Certificate{}, "failures": []stats.FailedRequest{},
	"backend-explanation": BackendExplanation{}, "traffic": Traffic{}, "explanation": Explanation{},
	"cache": Cache{}, "cache-purge": api.CachePurged{}, "cache-explanation": CacheExplanation{}, "cache-objects": []api.CacheObject{},
	"service": Service{}, "workers": []api.Worker{}, "crashes": []stats.Crash{}, "crash": stats.Crash{}, "key-rings": []KeyRing{},
	"recovery": Recovery{}, "connections": stats.Connections{}, "clients": stats.Clients{}, "bans": []api.Ban{}, "ban": api.BanResult{},
	"event": terms.Event{}, "events": []terms.Event{}, "history": []api.HistoryEntry{}, "document": Document{}, "applied": api.ChangeResult{},
}

// Schema returns the JSON Schema for one of lbctl's outputs, such as "status". It looks the name up among the built-in
// outputs and in the given map, and returns false if the name is unknown. If the name is "", the schema covers all
// outputs, with one property each.
func Schema(name string, more map[string]any) (text []byte, ok bool) {
	s := schemas{refs: "#/$defs/", defs: object{}}
	all := object{}
	for _, list := range []map[string]any{outputs, more} {
		for n, v := range list {
			if name == "" || n == name {
				all[n] = s.of(reflect.TypeOf(v))
			}
		}
	}
	root := object{"type": "object", "properties": all}
	if name != "" {
		root, ok = all[name].(object)
		if !ok {
			return nil, false
		}
	}
	root["$schema"] = "https://json-schema.org/draft/2020-12/schema"
	root["$defs"] = s.defs
	text, err := json.MarshalIndent(root, "", "  ")
	if err != nil {
		panic("admin: schema: " + err.Error())
	}
	return append(text, '\n'), true
}

// OutputNames lists the outputs that are built into Schema.
func OutputNames() []string {
	var all []string
	for name := range outputs {
		all = append(all, name)
	}
	return all
}
