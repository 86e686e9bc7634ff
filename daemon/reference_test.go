package daemon_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/manual"
)

// property is as much of JSON Schema as the reference shows.
type property struct {
	Ref         string              `json:"$ref"`
	Title       string              `json:"title"`
	Default     json.RawMessage     `json:"default"`
	Description string              `json:"description"`
	Enum        []any               `json:"enum"`
	Required    []string            `json:"required"`
	Properties  map[string]property `json:"properties"`
	Items       *property           `json:"items"`
	More        json.RawMessage     `json:"additionalProperties"`
	AnyOf       []property          `json:"anyOf"`
	Defs        map[string]property `json:"$defs"`
}

// row is one key of the document.
type row struct {
	path, kind, preset, text, example string
	choices                           bool // kind lists the possible values
}

// meaning is the first sentence of the description, with the possible values.
func (w *row) meaning() string {
	first, _, _ := strings.Cut(w.text, ". ")
	first = strings.TrimSuffix(first, ".")
	if w.choices {
		return first + ": " + w.kind
	}
	return first
}

// reference lists every key of the document with its description in the schema.
type reference struct {
	defs map[string]property
	rows []*row
}

func newReference(t *testing.T) *reference {
	t.Helper()
	var schema property
	if err := json.Unmarshal(config.Schema(filter.Check()), &schema); err != nil {
		t.Fatal(err)
	}
	r := &reference{defs: schema.Defs}
	r.walk("", schema)
	if len(r.rows) < 190 {
		t.Fatalf("the schema has %d keys", len(r.rows))
	}
	return r
}

// repeatedKeys have the keys of routes[].filters or of routes[].match.
var repeatedKeys = []string{"listeners.NAME.filters", "routes[].filters[].when", "routes[].filters[].unless", "routes[].prefer"}

// walk adds the keys of p, which is at path, and all keys below them.
func (r *reference) walk(path string, p property) {
	if p.Ref != "" {
		p = r.defs[strings.TrimPrefix(p.Ref, "#/$defs/")]
	}
	for _, key := range slices.Sorted(maps.Keys(p.Properties)) {
		child := p.Properties[key]
		at := strings.TrimPrefix(path+"."+key, ".")
		r.rows = append(r.rows, newRow(at, child, slices.Contains(p.Required, key)))
		if !slices.Contains(repeatedKeys, at) {
			r.walk(at, child)
		}
	}
	var more property
	if json.Unmarshal(p.More, &more) == nil {
		r.walk(path+".NAME", more)
	}
	if p.Items != nil {
		r.walk(path+"[]", *p.Items)
	}
	if isList(p) {
		p.AnyOf = p.AnyOf[:1]
	} else if len(p.AnyOf) == 2 && isList(p.AnyOf[0]) { // the short form of trusted
		p.AnyOf = p.AnyOf[1:]
	}
	for _, choice := range p.AnyOf {
		r.walk(path, choice)
	}
}

// isList reports whether a property is a list in whose place one element may stand.
func isList(p property) bool { return len(p.AnyOf) == 2 && p.AnyOf[0].Items != nil }

func newRow(path string, p property, required bool) *row {
	text, preset, _ := strings.Cut(p.Description, " Default: ")
	out := &row{path: path, kind: p.Title, text: text, preset: strings.TrimSuffix(preset, "."), choices: len(p.Enum) > 1}
	switch {
	case required:
		out.preset = "required"
	case preset == "" && p.Default != nil:
		out.preset = strings.NewReplacer(`"`, "", ",", ", ").Replace(indentation.ReplaceAllString(string(p.Default), ""))
	}
	return out
}

// indentation matches the line breaks of the schema, which would end a row of a table.
var indentation = regexp.MustCompile(`\n *`)

func TestEveryKeyHasADescription(t *testing.T) {
	for _, w := range newReference(t).rows {
		switch {
		case w.text == "" || !strings.HasSuffix(w.text, ".") && !strings.HasSuffix(w.text, ".)"):
			t.Errorf("%s: the field needs a comment of whole sentences, not %q", w.path, w.text)
		case len(w.meaning()) > 110:
			t.Errorf("%s: the first sentence has %d bytes; examples/full.yaml has room for 110", w.path, len(w.meaning()))
		}
		if strings.Contains(w.kind+w.preset+w.text, "\n") {
			t.Errorf("%s: a line break would end its row of the table", w.path)
		}
		if w.kind == "" {
			t.Errorf("%s: the schema does not name the kind of the value", w.path)
		}
	}
}

// section is a part of the reference: the keys below one prefix.
type section struct {
	prefix string // "pools.NAME."
	head   *row
	rows   []*row
}

// prefixes begin the sections that are longer than a first key.
var prefixes = []string{"routes[].filters[].", "routes[].", "listeners.NAME.", "pools.NAME.", "services.NAME."}

// sections groups the keys, in the order of the first key of each section.
func (r *reference) sections() []*section {
	var out []*section
	byPrefix, byPath := map[string]*section{}, map[string]*row{}
	for _, w := range r.rows {
		byPath[w.path] = w
		prefix := ""
		if i := slices.IndexFunc(prefixes, func(p string) bool { return strings.HasPrefix(w.path, p) }); i >= 0 {
			prefix = prefixes[i]
		} else if first, _, nested := strings.Cut(w.path, "."); nested {
			prefix = first + "."
		}
		s := byPrefix[prefix]
		if s == nil {
			s = &section{
				prefix: prefix, head: byPath[strings.TrimSuffix(strings.TrimSuffix(strings.TrimSuffix(prefix, "."), ".NAME"), "[]")],
			}
			byPrefix[prefix] = s
			out = append(out, s)
		}
		s.rows = append(s.rows, w)
	}
	return out
}

const madeFrom = "Made from the comments of the fields (config.go): go test ./internal/config -run Descriptions -update && UPDATE=1 go test ./daemon -run 'Example|Reference'"

func TestTheReferenceIsThatOfTheSchema(t *testing.T) {
	text, err := os.ReadFile(fullExample)
	if err != nil {
		t.Fatal(err)
	}
	r := newReference(t)
	for path, value := range readExample(t, r, text).values {
		r.row(path).example = value
	}
	for _, w := range r.rows {
		hasKeys := slices.ContainsFunc(r.rows, func(other *row) bool {
			return strings.HasPrefix(other.path, w.path+".") || strings.HasPrefix(other.path, w.path+"[]")
		})
		// grpc_web has no settings, and the description of include has its example.
		if !hasKeys && w.example == "" && w.path != "routes[].filters[].grpc_web" && w.path != "include" && !needsProgram(w.path) {
			t.Errorf("%s needs a short value in %s, as its example", w.path, fullExample)
		}
	}
	manual.Check(t, "../docs/reference/config.md", []byte(referencePage(r)))
	manual.Check(t, "../packaging/man/lbd.yaml.5", []byte(referenceManual(t, r)))
}

func (r *reference) row(path string) *row {
	return r.rows[slices.IndexFunc(r.rows, func(w *row) bool { return w.path == path })]
}

func referencePage(r *reference) string {
	var page strings.Builder
	page.WriteString("# The configuration file\n\n<!-- " + madeFrom + " -->\n\n" +
		"This page lists the keys in the YAML file that configures `lbd`, Cirque's daemon. A node is one running `lbd`. " +
		"A pool is a group of backends, like an `upstream` in nginx. " +
		"[Placeholders](placeholders.md), such as `{client}`, are like variables in nginx.\n\n" +
		"[examples/full.yaml](../../examples/full.yaml) shows where each key goes. `lbd validate -c FILE` reports all errors in a file. " +
		"`lbd validate --schema` prints a JSON Schema, which editors can use to complete and describe keys.\n\n" + notation +
		" [Lists of networks](#lists-of-networks) can include files.\n")
	for _, s := range r.sections() {
		if s.head == nil {
			page.WriteString("\n## Top level\n")
		} else {
			fmt.Fprintf(&page, "\n## `%s`\n\n%s", strings.TrimSuffix(s.prefix, "."), s.head.text)
			if guide := guides[strings.TrimSuffix(s.prefix, ".")]; guide != "" {
				fmt.Fprintf(&page, " See the [guide](../guides/%s).", guide)
			}
			page.WriteString("\n")
		}
		page.WriteString("\n| key | value | default | meaning |\n|---|---|---|---|\n")
		for _, w := range s.rows {
			if !r.isDescribedElsewhere(w) {
				fmt.Fprintf(&page, "| `%s` | %s | %s | %s |\n",
					strings.TrimPrefix(w.path, s.prefix), w.kind, w.preset, strings.ReplaceAll(r.cell(w), "|", "\\|"))
			}
		}
	}
	page.WriteString("\n## Lists of networks\n\nAn entry in a list of networks is a network, or has one of these keys:\n\n")
	for _, key := range []string{"file", "network"} {
		fmt.Fprintf(&page, "- `%s`: %s\n", key, r.cell(r.row(networkEntry+key)))
	}
	return page.String()
}

// cell returns what the page says about a key.
func (r *reference) cell(w *row) string {
	for _, s := range r.sections() {
		if s.head == w {
			return "See " + sectionLink(s.prefix, strings.TrimSuffix(s.prefix, ".")) + "."
		}
	}
	text := w.text
	for prefix, original := range sameKeys {
		if strings.TrimSuffix(strings.TrimSuffix(prefix, "."), "[]") == w.path {
			text += " " + r.nameSameKeys(prefix, original)
		}
	}
	if w.needsExample() {
		text += " Example: `" + w.example + "`"
	}
	return text
}

// plainKind matches the kinds of values whose form the notation explains.
var plainKind = regexp.MustCompile(`^(true or false|integer|number|duration|size|percentage|factor|IP address$)`)

// needsExample reports whether the example shows something that the rest of its row does not.
func (w *row) needsExample() bool {
	value := strings.Trim(w.example, `"`)
	return value != "" && value != w.preset && !w.choices && !plainKind.MatchString(w.kind) && !strings.Contains(w.text, "`"+value+"`")
}

// sameKeys maps the prefix of keys that repeat others to the prefix under which the page describes them.
var sameKeys = map[string]string{
	"routes[].timeout.":                    "listeners.NAME.timeout.",
	"routes[].match.not[].":                "routes[].match.",
	"routes[].filters[].headers.response.": "routes[].filters[].headers.request.",
}

// networkEntry is the entry whose keys stand for those of every list of networks.
const networkEntry = "trusted.from[]."

// isDescribedElsewhere reports whether another key has the same description, so that the page needs no row for w.
func (r *reference) isDescribedElsewhere(w *row) bool {
	if _, key, ok := strings.CutLast(w.path, "[]."); ok && r.describes(networkEntry+key, w) {
		return true
	}
	for prefix, original := range sameKeys {
		if key, ok := strings.CutPrefix(w.path, prefix); ok {
			return r.describes(original+key, w)
		}
	}
	return false
}

func (r *reference) describes(path string, w *row) bool {
	return slices.ContainsFunc(r.rows, func(o *row) bool {
		return o.path == path && o.kind == w.kind && o.preset == w.preset && o.text == w.text
	})
}

// nameSameKeys returns a sentence with the keys below prefix that have no row, and the place of their description.
func (r *reference) nameSameKeys(prefix, original string) string {
	var keys []string
	for _, w := range r.rows {
		if key, ok := strings.CutPrefix(w.path, prefix); ok && !strings.Contains(key, ".") && r.isDescribedElsewhere(w) {
			keys = append(keys, "`"+key+"`")
		}
	}
	section := prefixes[slices.IndexFunc(prefixes, func(p string) bool { return strings.HasPrefix(original, p) })]
	return fmt.Sprintf("It takes %s, as in %s.", strings.Join(keys, ", "), sectionLink(section, strings.TrimSuffix(original, ".")))
}

// sectionLink returns a link to the section with a prefix.
func sectionLink(prefix, text string) string {
	return fmt.Sprintf("[`%s`](#%s)", text, strings.ToLower(strings.NewReplacer(".", "", "[]", "").Replace(prefix)))
}

const notation = "`NAME` stands for a name that you choose, and `[]` for each item of a list. A list with one item can be written without brackets. " +
	"Durations need a unit (`500ms`, `30s`, `5m`, `1h`, `7d`). Sizes also have a unit (`64KiB`, `1MiB`)."

func referenceManual(t *testing.T, r *reference) string {
	small, err := os.ReadFile("../examples/quickstart.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var man strings.Builder
	man.WriteString(".\\\" " + madeFrom + "\n.TH LBD.YAML 5 \"\" Cirque \"Cirque's manual\"\n" +
		".SH NAME\nlbd.yaml \\- configuration of the Cirque load balancer\n.SH DESCRIPTION\nlbd(8) reads this YAML file. lbd validate reports all errors in it.\n.PP\n" +
		roffProse(notation) + "\n.SH EXAMPLE\n.nf\n" + roff(string(small)) + ".fi\n.SH KEYS\n")
	for _, w := range r.rows {
		about := w.kind
		if w.preset != "" {
			about += "; default: " + w.preset
		}
		if w.preset == "required" {
			about = w.kind + "; required"
		}
		fmt.Fprintf(&man, ".TP\n.B %s\n%s\n.br\n%s.", roff(w.path), roffProse(w.text), roffProse(about))
		if w.example != "" {
			man.WriteString(" Example: " + roff(w.example))
		}
		man.WriteString("\n")
	}
	man.WriteString(".SH SEE ALSO\nlbd(8), lbctl(1)\n")
	return man.String()
}

var quoted = regexp.MustCompile("`([^`]+)`")

// roffProse sets quoted text in bold.
func roffProse(s string) string { return quoted.ReplaceAllString(roff(s), `\fB$1\fR`) }

func roff(s string) string {
	return strings.ReplaceAll(strings.ReplaceAll(strings.ReplaceAll(s, `\`, `\e`), "-", `\-`), "\n.", "\n\\&.")
}

// guides has the page of docs/guides that teaches a section of the reference.
var guides = map[string]string{
	"acme":               "tls.md",
	"admin":              "monitoring.md",
	"announce":           "bgp.md",
	"cache":              "cache.md",
	"cluster":            "cluster.md",
	"drain":              "drain.md",
	"fastpath":           "cluster.md",
	"listeners.NAME":     "sites.md",
	"log":                "monitoring.md",
	"node":               "cluster.md",
	"pools.NAME":         "backends.md",
	"protect":            "protect.md",
	"proxy_headers":      "headers.md",
	"routes[]":           "routing.md",
	"routes[].filters[]": "routing.md",
	"services.NAME":      "services.md",
	"trace":              "monitoring.md",
	"trusted":            "headers.md",
}
