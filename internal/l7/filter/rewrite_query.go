package filter

import (
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/l7/patterns"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/urlpath"
	"github.com/cirque-lb/lb/internal/urlquery"
	"github.com/cirque-lb/lb/l7"
)

// queryEdits lists the changes to the query parameters.
type queryEdits struct {
	// Names of parameters to remove.
	Remove []string `yaml:"remove" range:"0..64"`
	// Parameters to set, written without percent-encoding. They replace existing parameters of the same name. A value
	// may contain placeholders. If it expands to an empty string, the parameter is removed.
	Set map[string]string `yaml:"set" range:"0..64"`
}

// queryRewriter changes the query that the backend gets.
type queryRewriter struct {
	to      []queryPiece // the query part of the "to" setting; nil if it has none
	prefix  string
	pattern *patterns.Matcher       // the compiled "regex" setting; nil if "prefix" is used instead
	removed []string                // the parameter names in query.remove and query.set
	set     []*placeholder.Template // the values in query.set; Use.Field holds the escaped parameter name
}

// queryPiece is a literal text, optionally followed by a reference to a group of the filter's regex.
type queryPiece struct {
	text  *placeholder.Template
	group int // -1 if no group follows
}

// target returns the backend's path with its new query.
func (q *queryRewriter) target(s *l7.Session, u *rewritten, query string) (string, error) {
	if path, groups, ok := q.match(u.path); ok {
		var err error
		if query, err = q.expand(s, path, groups); err != nil {
			return "", err
		}
	}
	var parts []string
	for p := range urlquery.Parameters(query, false) {
		if text := q.withoutRemoved(p.Text); text != "" {
			parts = append(parts, text)
		}
	}
	for _, t := range q.set {
		switch value, err := stock.Of(s).Expand(t); {
		case err != nil:
			return "", err
		case value != "" || !t.Varies():
			parts = append(parts, t.Use.Field+"="+value)
		}
	}
	if parts == nil {
		return u.newPath, nil
	}
	return u.newPath + "?" + strings.Join(parts, "&"), nil
}

// match reports whether a request for this path gets the query from the "to" setting. That requires the path to match
// the filter's prefix or regex. For a regex, the other results are the spelling of the path that matched (see
// replaceRegex) and the positions of the capture groups in that spelling.
func (q *queryRewriter) match(path string) (spelling string, groups []int, ok bool) {
	switch {
	case q.to == nil:
		return "", nil, false
	case q.pattern == nil:
		return "", nil, isBelow(path, q.prefix)
	}
	for _, spelling := range [2]string{urlpath.Normal(path), urlpath.Canonical(path)} {
		if q.pattern.MatchString(spelling) { // much faster than the search for the groups
			return spelling, q.pattern.FindStringSubmatchIndex(spelling), true
		}
	}
	return "", nil, false
}

// asValue escapes the characters that are ordinary in a path but have a special meaning in a query.
var asValue = strings.NewReplacer("&", "%26", ";", "%3B", "=", "%3D", "+", "%2B", "#", "%23")

// expand returns the expanded query of the "to" setting, without its "?".
func (q *queryRewriter) expand(s *l7.Session, path string, groups []int) (string, error) {
	var b strings.Builder
	for _, p := range q.to {
		text, err := stock.Of(s).Expand(p.text)
		if err != nil {
			return "", err
		}
		b.WriteString(text)
		if p.group >= 0 && groups[2*p.group] >= 0 {
			b.WriteString(asValue.Replace(path[groups[2*p.group]:groups[2*p.group+1]]))
		}
	}
	return b.String()[1:], nil
}

// withoutRemoved takes one "&"-separated piece of a query, and drops the parameters that q.removed names. A piece such
// as "a=1;b=2" counts as several parameters, because some backends also split at ";".
func (q *queryRewriter) withoutRemoved(text string) string {
	var kept []string
	for p := range urlquery.Parameters(text, true) {
		switch isRemoved := q.removes(p.Name); {
		case isRemoved && kept == nil:
			// The first parameter is being removed, so drop the whole piece. Some backends read "a=1;b=2" as a single
			// parameter a with the value "1;b=2".
			return ""
		case isRemoved:
		case len(p.Text) == len(text):
			return text
		default:
			kept = append(kept, p.Text)
		}
	}
	return strings.Join(kept, ";")
}

// removes reports whether any backend would read this parameter name as one of the removed names. ASP.NET ignores case.
// PHP, Rails and Express read a[] as a. PHP also ends a name at a zero byte, and reads a.b as a_b.
func (q *queryRewriter) removes(written string) bool {
	var memory [64]byte
	name, _, _ := strings.Cut(strings.TrimLeft(urlquery.DecodeIn(memory[:], written), " "), "\x00")
	return slices.ContainsFunc(q.removed, func(removed string) bool {
		n := len(removed)
		return (len(name) == n || len(name) > n && name[n] == '[') && strings.EqualFold(asInPHP.Replace(name[:n]), asInPHP.Replace(removed))
	})
}

var asInPHP = strings.NewReplacer(".", "_", " ", "_", "[", "_")

// newQueryRewriter returns nil if the settings leave queries unchanged. Its last argument is the query part of the "to"
// setting, including the "?".
func newQueryRewriter(n config.Node, c *rewriteSettings, to string) (*queryRewriter, error) {
	names := slices.Sorted(maps.Keys(c.Query.Set))
	q := &queryRewriter{prefix: c.Prefix, removed: slices.Concat(c.Query.Remove, names)}
	if to == "" && len(q.removed) == 0 {
		return nil, nil
	}
	for _, name := range q.removed {
		if name == "" || strings.ContainsAny(name, "*=&?") {
			return nil, n.Key("query").Errorf("%q is not the name of a parameter; write each whole name", name)
		}
	}
	for _, name := range names {
		use := placeholder.Use{Into: placeholder.BackendQuery, Field: url.QueryEscape(name)}
		t, err := n.Key("query").Key("set").Key(name).Template(c.Query.Set[name], use)
		if err != nil {
			return nil, err
		}
		for i := range t.Parts {
			t.Parts[i].Before = url.QueryEscape(t.Parts[i].Before)
		}
		t.End = url.QueryEscape(t.End)
		q.set = append(q.set, t)
	}
	if to == "" {
		return q, nil
	}
	if !inTarget(to) {
		return nil, n.Key("to").Errorf("to is %q; %s", c.To, notInTarget)
	}
	return q, q.compileTo(n.Key("to"), c.Regex, to)
}

// compileTo splits the query of the "to" setting at its group references, because the groups' text must be escaped
// differently in a query than in a path.
func (q *queryRewriter) compileTo(n config.Node, regex, to string) (err error) {
	add := func(text string, group int) {
		t, wrong := n.Template(text, placeholder.Use{Into: placeholder.BackendQuery})
		q.to = append(q.to, queryPiece{t, group})
		if err == nil {
			err = wrong
		}
	}
	end := 0
	if regex != "" {
		q.pattern, _ = patterns.Compile(regex, 0) // pathRewriter has already compiled this regex
		err = checkGroups(n, q.pattern.Regexp, to)
		for _, at := range reference.FindAllStringIndex(to, -1) {
			name := strings.Trim(to[at[0]:at[1]], "${}")
			switch group, notNumber := strconv.Atoi(name); {
			case name == "": // $$ stands for a literal $
				add(to[end:at[0]+1], -1)
			case notNumber != nil:
				add(to[end:at[0]], q.pattern.SubexpIndex(name))
			default:
				add(to[end:at[0]], group)
			}
			end = at[1]
		}
	}
	add(to[end:], -1)
	return err
}
