package config

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

// TestDescriptionsAreTheCommentsOfTheFields compares descriptions.json with the source;
// -update writes the file.
func TestDescriptionsAreTheCommentsOfTheFields(t *testing.T) {
	texts := map[string]string{}
	for _, pattern := range []string{"*.go", "../../internal/l7/filter/*.go"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("%s: no files (%v)", pattern, err)
		}
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") {
				readComments(t, file, texts)
			}
		}
	}
	var want bytes.Buffer
	encoder := json.NewEncoder(&want)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	if err := encoder.Encode(texts); err != nil {
		t.Fatal(err)
	}
	if *update {
		if err := os.WriteFile("descriptions.json", want.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got := readFile(t, "descriptions.json"); !bytes.Equal(got, want.Bytes()) {
		t.Error("descriptions.json differs from the comments: go test ./internal/config -run Descriptions -update writes it")
	}
}

// readComments adds the comments of fields that a document sets, and those of unexported
// types that have such fields or are settings without any.
func readComments(t *testing.T, file string, texts map[string]string) {
	t.Helper()
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	for _, decl := range parsed.Decls {
		d, ok := decl.(*ast.GenDecl)
		if !ok || d.Tok != token.TYPE || len(d.Specs) != 1 {
			continue
		}
		spec := d.Specs[0].(*ast.TypeSpec)
		shape, ok := spec.Type.(*ast.StructType)
		if !ok {
			continue
		}
		name := parsed.Name.Name + "." + spec.Name.Name
		for _, f := range shape.Fields.List {
			if text := strings.Join(strings.Fields(f.Doc.Text()), " "); text != "" && yamlKey(f) != "" {
				texts[name+"."+f.Names[0].Name] = text
			}
		}
		if strings.HasSuffix(name, "Settings") && !spec.Name.IsExported() {
			texts[name] = strings.Join(strings.Fields(d.Doc.Text()), " ")
		}
	}
}

func yamlKey(f *ast.Field) string {
	if f.Tag == nil {
		return ""
	}
	tag, _ := strconv.Unquote(f.Tag.Value)
	return strings.TrimPrefix(reflect.StructTag(tag).Get("yaml"), "-")
}

// TestTheSchemaHasDefaultsAndSettingsOfFilters has the forms in which defaults are written:
// words, lists, statuses and large numbers.
func TestTheSchemaHasDefaultsAndSettingsOfFilters(t *testing.T) {
	var schema object
	if err := json.Unmarshal(Schema(testFilters), &schema); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ path, title, preset string }{
		{"$defs.Limits.properties.per_client", "integer, 0 to 10000000, or off", "10000"},
		{"$defs.Limits.properties.body_rate", "size, 0B to 1MiB, or off", `"256B"`},
		{"$defs.Limits.properties.memory", "size, 0B to 1TiB, or auto", `"auto"`},
		{"$defs.ProtectSettings.properties.unknown_flows_per_second", "integer, 0 to 100000000", "1000000"},
		{"$defs.Retry.properties.on", "list of connect, reset, refused, timeout", `["connect","reset","refused","timeout"]`},
		{"$defs.Retry.properties.methods", "list", `["GET","HEAD","OPTIONS","PUT","DELETE","QUERY"]`},
		{"$defs.Check.properties.expect", "status codes", `"200-299"`},
		{"$defs.PoolLimits.properties.min_idle", "integer, 0 to 1000", "0"},
		{"$defs.Backend.anyOf.1.properties.address", "text", ""},
		{"$defs.Route.properties.filters.anyOf.0.items.anyOf.1.properties.rate_limit.properties.per_second", "integer, 1 to 1000", ""},
	} {
		at := any(schema)
		for key := range strings.SplitSeq(c.path, ".") {
			if list, ok := at.([]any); ok {
				n, _ := strconv.Atoi(key)
				at = list[n]
			} else {
				at = at.(object)[key]
			}
		}
		property, _ := at.(object)
		preset := ""
		if v, ok := property["default"]; ok {
			text, _ := json.Marshal(v)
			preset = string(text)
		}
		if property["title"] != c.title || preset != c.preset {
			t.Errorf("%s: %v, default %s; want %s, default %s", c.path, property["title"], preset, c.title, c.preset)
		}
	}
}
