// Package placeholder lets a setting contain parts of a request, such as "{scheme}://{host}". The client controls these
// parts, so plain substitution would let it inject a header or escape from a directory. A template is therefore
// compiled for its destination, and escapes each part accordingly.
//
// A Template never changes, and may be used concurrently. A filter compiles one with config.Node.Template, which also
// checks it against its route, and expands it with l7.Session.Expand. Start at Parse.
package placeholder

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/cirque-lb/lb/internal/clientaddr"
)

// Template is a compiled text.
type Template struct {
	Use   Use
	Parts []Part // nil if the text has no placeholder
	End   string // the text after the last placeholder
}

// Part is a placeholder with the text before it.
type Part struct {
	Before  string
	OneOf   []Value // alternatives; the first that is not empty is used
	InQuery bool    // it follows the "?" of a URL
}

// Value names a part of a request.
type Value struct {
	Kind Kind
	Name string // the name of the header, parameter, cookie or group
}

// Kind is a source of values.
type Kind uint8

// The kinds. docs/reference/placeholders.md defines their values.
const (
	Client Kind = iota
	ClientPort
	ClientCountry
	ClientAS
	Scheme
	Host
	Port
	Authority
	Method
	Path
	Query
	URI
	URL
	TLSVersion
	TLSServerName
	TLSSubject
	TLSCert
	TLSChain
	Node
	Backend
	Header
	Parameter
	Cookie
	Group // a capture group in the route's path pattern
)

// names holds the name of each kind. A name that ends with a dot is followed by Value.Name.
var names = [...]string{
	Client: "client", ClientPort: "client.port", Scheme: "scheme", Host: "host", Port: "port", Method: "method", Path: "path",
	Query: "query", URI: "uri", TLSVersion: "tls.version", TLSServerName: "tls.server_name", TLSSubject: "tls.subject",
	TLSCert: "tls.cert", TLSChain: "tls.chain", Authority: "authority", URL: "url", ClientCountry: "client.country", ClientAS: "client.as",
	Node: "node", Backend: "backend", Header: "header.", Parameter: "query.", Cookie: "cookie.", Group: "",
}

func (v Value) String() string { return "{" + names[v.Kind] + v.Name + "}" }

// Use describes where a text goes.
type Use struct {
	Into  Destination
	Field string // name of the header or log field
	// BeforeCache is set if a filter expands the text for its own use, before the request reaches the cache or a
	// backend. For example, forward_auth builds headers that only the auth server sees.
	BeforeCache bool
	Mask        *clientaddr.Mask // hides the addresses of clients in a log field; nil keeps them whole
}

// Destination says where an expanded text goes. It determines how values are escaped, and which placeholders are
// allowed.
type Destination uint8

// The destinations.
const (
	RequestField  Destination = iota // the value of a header for the backend
	ResponseField                    // the value of a header for the client
	BackendHost                      // the Host that the backend gets
	BackendPath                      // the path that the backend gets, or its beginning
	Replacement                      // a part of that path, in the syntax of regexp.Regexp.Expand
	BackendQuery                     // a part of the query that the backend gets
	RedirectHost                     // the host of a Location
	Target                           // the path, query and fragment of a Location, or the target of a subrequest
	PlainText                        // the body of a response that no browser interprets
	Key                              // the input to a hash, in which each value has one canonical spelling
	LogField                         // a field of the access log, whose format has its own escapes
)

var (
	// This pattern finds placeholders such as {host}, and also the escaped forms {{host}} and ${host}. It does not
	// mistake a JSON object for a placeholder.
	braces = regexp.MustCompile(`\{\{ *\w[^{}"':,]*\}\}|\$?\{ *\w[^{}"':,]*\}`)
	// numbered finds references to groups as nginx and HAProxy write them.
	numbered = regexp.MustCompile(`[$\\]\{?(\d)`)
	// This pattern is stricter: the reference, such as $1, must be the whole value or a whole path segment. It is used
	// for texts such as header values, where $1 may also be part of a price or a password.
	alone = regexp.MustCompile(`(?:^|/)[$\\][1-9](?:/|$)`)
)

// Parse compiles a text. It treats an unknown name as the name of a group, which the caller must look up.
func Parse(text string, use Use) (*Template, error) {
	if !strings.ContainsAny(text, `{$\`) { // the patterns need 80 ns for a byte, and an alias may repeat a long text often
		return &Template{Use: use, End: text}, nil
	}
	if m := numbered.FindStringSubmatch(text); m != nil && use.Into != Replacement &&
		(!use.isField() && use.Into != PlainText || alone.MatchString(text)) {
		return nil, fmt.Errorf("%s is plain text here; write {%s} for a group of the route's pattern", m[0], m[1])
	}
	t, end, inQuery := &Template{Use: use}, 0, use.Into == BackendQuery
	for _, at := range braces.FindAllStringIndex(text, -1) {
		found := text[at[0]:at[1]]
		t.End, end = t.End+text[end:at[0]], at[1]
		switch {
		case found[0] == '$':
			t.End += found
		case found[1] == '{':
			t.End += found[1 : len(found)-1]
		default:
			inQuery = inQuery || use.Into == Target && strings.Contains(t.End, "?")
			p := Part{Before: t.End, InQuery: inQuery}
			for name := range strings.SplitSeq(found[1:len(found)-1], "|") {
				v := valueOf(name)
				if err := use.allows(v, inQuery); err != nil {
					return nil, err
				}
				p.OneOf = append(p.OneOf, v)
			}
			t.Parts, t.End = append(t.Parts, p), ""
		}
	}
	t.End += text[end:]
	return t, nil
}

func valueOf(name string) Value {
	for kind, known := range names[:Group] {
		rest, ok := strings.CutPrefix(name, known)
		if ok && (rest != "") == strings.HasSuffix(known, ".") && !strings.Contains(rest, " ") {
			return Value{Kind(kind), rest}
		}
	}
	return Value{Group, name}
}

func (u Use) isField() bool { return u.Into == RequestField || u.Into == ResponseField }

// IsPath reports whether the text is a path or a part of one.
func (d Destination) IsPath() bool { return d == BackendPath || d == Replacement || d == Target }

var errLocation = errors.New("a placeholder in this header could send clients to another host; write redirect in the route")

// allows returns an error for a value that is unsafe or unknown at the destination.
func (u Use) allows(v Value, inQuery bool) error {
	switch {
	case u.Into == RedirectHost && v.Kind != Host && v.Kind != Port && v.Kind != Authority && v.Kind != Node:
		return fmt.Errorf("with %s a link could send clients to another host; write {host}, {port}, {authority}, "+
			"{node} or a route for each host", v)
	case u.Into == ResponseField && (strings.EqualFold(u.Field, "location") || strings.EqualFold(u.Field, "refresh")):
		return errLocation
	case v.Kind == Backend && (u.Into == Key || u.Into == Target || u.Into == PlainText || u.BeforeCache):
		return errors.New("{backend} is not known yet; only the headers and rewrite filters can use it")
	case (v.Kind == URI || v.Kind == URL || v.Kind == Query) && u.Into.IsPath() && !inQuery:
		return fmt.Errorf("%s would be escaped in a path; write {path}, or {path}?{query} with the query", v)
	}
	return nil
}

// Varies reports whether the text has a placeholder. A nil Template has none.
func (t *Template) Varies() bool { return t != nil && t.Parts != nil }

// FixedLen returns the length of the text without its placeholders.
func (t *Template) FixedLen() int {
	n := len(t.End)
	for i := range t.Parts {
		n += len(t.Parts[i].Before)
	}
	return n
}

// Values returns the values of all placeholders.
func (t *Template) Values() (all []Value) {
	for _, p := range t.Parts {
		all = append(all, p.OneOf...)
	}
	return all
}

// Sample returns the text with dummy values, so that its fixed parts can be validated. It uses "/x" for a path or
// group, "1" for a port, and "x" for other placeholders.
func (t *Template) Sample() string {
	var b strings.Builder
	for _, p := range t.Parts {
		b.WriteString(p.Before)
		switch kind := p.OneOf[0].Kind; {
		case kind == Port:
			b.WriteString("1")
		case t.Use.Into.IsPath() && (kind == Path || kind == Group):
			b.WriteString("/x")
		default:
			b.WriteString("x")
		}
	}
	return b.String() + t.End
}
