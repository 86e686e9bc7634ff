package config

import (
	"encoding/json"
	"reflect"
	"strconv"
	"strings"
)

// Schema returns the JSON Schema (2020-12) of a document. The schema is built from the structs and tags that Parse
// uses, and from the comments on the structs' fields. Each key's title describes the type of the key's value. If
// filters is given (as in Options), the schema includes the settings of those filters; otherwise it accepts any filter.
// Parse checks more than a schema can express.
func Schema(filters map[string]func(Node) error) []byte {
	b := schemaBuilder{defs: map[string]object{}, filters: filters}
	root := b.structure(reflect.TypeFor[Config]())
	root["$schema"] = "https://json-schema.org/draft/2020-12/schema"
	root["title"] = "Cirque configuration"
	root["$defs"] = b.defs
	text, err := json.MarshalIndent(root, "", "  ")
	if err != nil {
		panic("config: schema: " + err.Error())
	}
	return append(text, '\n')
}

type object = map[string]any

type schemaBuilder struct {
	defs    map[string]object
	filters map[string]func(Node) error
}

// structure returns the schema of a struct: a mapping with known keys.
func (b *schemaBuilder) structure(t reflect.Type) object {
	s := shapeOf(t)
	properties := object{}
	for _, key := range s.keys {
		f := s.fields[key]
		property := b.field(t.FieldByIndex(f.index).Type, f)
		if text := describe(t, f.name); text != "" {
			property["description"] = text
		}
		properties[key] = property
	}
	out := object{"type": "object", "properties": properties, "additionalProperties": false}
	if len(s.needed) > 0 {
		out["required"] = s.needed
	}
	return out
}

// field describes a key: its value, title and default.
func (b *schemaBuilder) field(t reflect.Type, f field) object {
	out := b.value(t, f)
	if len(f.words) > 0 {
		out = object{"anyOf": []object{out, {"enum": keys(f.words)}}}
	}
	out["title"] = kindText(t, f)
	if preset := presetOf(t, f); preset != nil {
		out["default"] = preset
	}
	return out
}

func (b *schemaBuilder) value(t reflect.Type, f field) object {
	if out := scalarSchema(t, f); out != nil {
		return out
	}
	switch {
	case t == reflect.TypeFor[Node]():
		return object{}
	case t == reflect.TypeFor[File](), t == reflect.TypeFor[Source]():
		return object{"type": "string"}
	case t == reflect.TypeFor[Values]():
		return object{"type": []string{"string", "boolean", "array", "object"}, "items": object{"type": []string{"string", "object"}}}
	case t == reflect.TypeFor[FilterSpec]():
		return b.filter()
	case t.Kind() == reflect.Pointer:
		return b.value(t.Elem(), f)
	case t.Kind() == reflect.Struct:
		return b.reference(t)
	case t.Kind() == reflect.Slice && f.by != "":
		return sized(object{"type": "object", "additionalProperties": b.value(t.Elem(), f.item(""))}, f, "Properties")
	case t.Kind() == reflect.Slice:
		item := b.value(t.Elem(), f.item(""))
		return object{"anyOf": []object{sized(object{"type": "array", "items": item}, f, "Items"), item}}
	case t.Kind() == reflect.Map:
		return object{"type": "object", "additionalProperties": b.value(t.Elem(), f.item(""))}
	}
	panic("config: no schema for " + t.String())
}

// filter returns the schema of a filter. A filter is written either as its name alone, or as a mapping that holds the
// name with the settings, plus any conditions.
func (b *schemaBuilder) filter() object {
	name, settings := object{"type": "string"}, object{"type": "object", "minProperties": 1, "maxProperties": 3}
	if b.filters == nil {
		return object{"anyOf": []object{name, settings}}
	}
	properties := b.structure(reflect.TypeFor[FilterConditions]())["properties"].(object)
	for _, key := range keys(b.filters) {
		one := object{"type": []string{"object", "null"}}
		if t := settingsOf(b.filters[key]); t != nil && t.Kind() == reflect.Struct {
			one = b.structure(t)
			one["type"] = []string{"object", "null"}
			one["description"] = describe(t, "")
		}
		one["title"] = "mapping"
		properties[key] = one
	}
	name["enum"] = keys(b.filters)
	settings["properties"], settings["additionalProperties"] = properties, false
	return object{"anyOf": []object{name, settings}}
}

// reference adds a struct to $defs unless the struct is already there, and returns a reference to that definition.
func (b *schemaBuilder) reference(t reflect.Type) object {
	if _, ok := b.defs[t.Name()]; !ok {
		b.defs[t.Name()] = object{} // stops the recursion for a type that contains itself
		def := b.structure(t)
		if short := shapeOf(t).short; short != nil {
			def = object{"anyOf": []object{b.field(t.FieldByIndex(short.index).Type, *short), def}}
		}
		b.defs[t.Name()] = def
	}
	return object{"$ref": "#/$defs/" + t.Name()}
}

func sized(out object, f field, of string) object {
	if f.low != "" {
		out["min"+of], _ = strconv.Atoi(f.low)
		out["max"+of], _ = strconv.Atoi(f.high)
	}
	return out
}

// scalarSchema describes a type that is read from a YAML scalar. It returns nil for other types.
func scalarSchema(t reflect.Type, f field) object {
	if scalarReader(t) == nil {
		return nil
	}
	switch t {
	case durationType:
		return object{"type": "string", "pattern": `^([0-9]+(\.[0-9]+)?(ns|us|µs|ms|s|m|h|d))+$`}
	case reflect.TypeFor[Bytes]():
		return object{"type": []string{"string", "integer"}, "pattern": `^[0-9]+(\.[0-9]+)? *([KMGT]iB|[kKMGT]B|B)?$`}
	case reflect.TypeFor[Share]():
		return object{"type": "string", "pattern": `^\+?[0-9]+(\.[0-9]+)?%$`}
	case reflect.TypeFor[Factor]():
		return object{"type": "string", "pattern": `^[0-9]+(\.[0-9]+)?x$`}
	case reflect.TypeFor[PortRange]():
		return object{"type": []string{"string", "integer"}, "pattern": `^[0-9]+(-[0-9]+)?$`}
	case reflect.TypeFor[Statuses]():
		return object{
			"type":    []string{"string", "integer"},
			"pattern": `^[1-5][0-9][0-9](-[1-5][0-9][0-9])?(, *[1-5][0-9][0-9](-[1-5][0-9][0-9])?)*$`,
		}
	}
	switch t.Kind() {
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Float64:
		return object{"type": "number"}
	case reflect.Int, reflect.Uint32:
		return integerSchema(f)
	}
	out := object{"type": "string"}
	if t.Kind() == reflect.String && f.one != nil {
		out["enum"] = f.one
	}
	return out
}

// integerSchema describes an integer with its bounds, and with its choices if the tags list any.
func integerSchema(f field) object {
	out := object{"type": "integer"}
	if f.low != "" {
		out["minimum"], _ = strconv.Atoi(f.low)
		out["maximum"], _ = strconv.Atoi(f.high)
	}
	if f.one != nil {
		choices := json.RawMessage("[" + strings.Join(f.one, ",") + "]")
		out["enum"] = choices
	}
	return out
}
