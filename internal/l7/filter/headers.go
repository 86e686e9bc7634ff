package filter

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/config/placeholder"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Remove, edit, set and add request and response headers.
type headersSettings struct {
	// Changes to the request that the backend receives.
	Request edits `yaml:"request"`
	// Changes to the response that the client receives.
	Response responseEdits `yaml:"response"`
}

type responseEdits struct {
	edits
	// Response statuses to which the changes apply, such as `200-399`. Default: all.
	Status config.Statuses `yaml:"status"`
}

// headers edits the header fields of requests and responses:
//
//	headers:
//	  request:  { remove: [x-debug], set: { x-real-ip: "{client}" }, add: { via: "1.1 edge" } }
//	  response: { remove: ["x-b3-*"], replace: { location: { regex: "^http:", to: "https:" } } }
//
// It removes, replaces, sets and adds, in this order. Setting `host` changes the Host field.
//
// A request is edited just before it is sent to a backend, so routes and other filters normally see the client's
// original fields. There are two exceptions:
//   - A later forward_auth filter sees the edited fields.
//   - If this filter sets or removes a field, the proxy may drop the client's value even before routing. See
//     proxyFields and stock.Extras.Discards.
func headers(n config.Node) (l7.Filter, error) {
	var c headersSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	request, requestErr := compile(n.Key("request"), &c.Request, placeholder.RequestField)
	response, responseErr := compile(n.Key("response"), &c.Response.edits, placeholder.ResponseField)
	if err := errors.Join(requestErr, responseErr); err != nil {
		return l7.Filter{}, err
	}
	f := l7.Filter{Name: "headers"}
	if response.host != nil {
		return f, n.Key("response").Errorf("a response has no host")
	}
	if request.host != nil || !request.empty() {
		f = stock.Extend(f, stock.Extras{
			EditHeader:  request.apply,
			Overwrites:  overwritten(&c.Request).Matches,
			ProxyFields: request.proxyFields(),
			Discards:    slices.AppendSeq(slices.Clone(c.Request.Remove), maps.Keys(c.Request.Set)),
			Copies:      request.copied(),
			Sets:        request.ownFields(),
		})
		f.Upstream = func(s *l7.Session, r *l7.Request) (err error) {
			if request.host != nil {
				r.Host, err = stock.Of(s).Expand(request.host)
				if err != nil {
					return err
				}
			}
			return request.apply(s, &r.Header)
		}
	}
	switch statuses := c.Response.Status; {
	case !response.empty():
		f.Response = func(s *l7.Session, r *l7.Response) error {
			if statuses != nil && !statuses.Contains(r.Status) {
				return nil
			}
			return response.apply(s, &r.Header)
		}
	case statuses != nil:
		return f, n.Key("response").Key("status").Errorf("status selects the responses to change; add remove, replace, set or add beside it")
	}
	return stock.Stateless(f), nil
}

// edits lists the header changes for one direction: the request or the response.
type edits struct {
	// Names of headers to remove. `*` matches any text, as in `x-b3-*`. Headers are removed before the other changes
	// apply.
	Remove []string `yaml:"remove"`
	// Search-and-replace rules for header values: one rule or a list of rules for each header name. Each header line,
	// such as each `Set-Cookie`, is edited separately, and is removed if it becomes empty.
	Replace map[string][]replacement `yaml:"replace"`
	// Headers to set. They replace existing headers of the same name. A value may contain placeholders, such as
	// `{client}`. If it expands to an empty string, the header is removed.
	Set map[string]string `yaml:"set"`
	// Headers to add. Existing headers of the same name are kept. A value may contain placeholders.
	Add map[string]string `yaml:"add"`
}

// editList holds edits in the order in which they are applied.
type editList struct {
	remove   []string
	patterns httpfield.Globs // wildcard names to remove
	imitated []string        // names whose other spellings are removed, because CGI backends would read those instead
	replace  []replacer
	set, add []*placeholder.Template // each template's Use.Field holds the header name
	host     *placeholder.Template   // may be nil
}

func (c *editList) empty() bool {
	return len(c.remove)+len(c.patterns)+len(c.replace)+len(c.set)+len(c.add) == 0
}

func (c *editList) apply(s *l7.Session, h *l7.Header) error {
	for _, name := range c.remove {
		h.Del(name)
	}
	if c.patterns != nil {
		*h = slices.DeleteFunc(*h, func(f l7.Field) bool { return c.patterns.Matches(f.Name) && !isListed(connectionFields, f) })
	}
	for _, name := range c.imitated {
		*h = slices.DeleteFunc(*h, func(f l7.Field) bool { return httpfield.MatchesCGI(f.Name, name) && !isNamed(&f, name) })
	}
	for i := range c.replace {
		c.replace[i].apply(h)
	}
	for _, t := range c.set {
		switch value, err := stock.Of(s).Expand(t); {
		case err != nil:
			return err
		case value == "":
			h.Del(t.Use.Field) // remove the field, so that an existing value does not pass through
		default:
			h.Set(t.Use.Field, value)
		}
	}
	for _, t := range c.add {
		switch value, err := stock.Of(s).Expand(t); {
		case err != nil:
			return err
		case value != "" || !t.Varies():
			h.Add(t.Use.Field, value)
		}
	}
	return nil
}

// overwritten returns the names of the fields in which e removes or changes the value that the client sent.
func overwritten(e *edits) httpfield.Globs {
	return httpfield.NewGlobs(slices.Concat(e.Remove, slices.Collect(maps.Keys(e.Replace)), slices.Collect(maps.Keys(e.Set))))
}

// proxyFields returns the names of the fields in which this filter tells the backend the client's address or TLS
// details. An example is x-real-ip: "{client}". A field does not count if its template also reads a request header, as
// "{header.x-id|client}" does. Such a template accepts the client's value on purpose.
func (c *editList) proxyFields() (names []string) {
	for _, t := range c.set {
		describes, copies := false, false
		for _, v := range t.Values() {
			switch v.Kind {
			case placeholder.Client, placeholder.ClientPort, placeholder.TLSVersion, placeholder.TLSServerName,
				placeholder.TLSSubject, placeholder.TLSCert, placeholder.TLSChain, placeholder.ClientCountry, placeholder.ClientAS:
				describes = true
			case placeholder.Header:
				copies = true
			}
		}
		if describes && !copies && !httpfield.BelongsToClient(t.Use.Field) {
			names = append(names, t.Use.Field)
		}
	}
	return names
}

// ownFields returns the names of the fields that should come only from this filter. It starts with all fields that the
// filter sets or adds, and leaves out those that a client or another proxy may legitimately send.
func (c *editList) ownFields() (names []string) {
	accepted := httpfield.NewGlobs(slices.Concat(c.copied(), c.proxyFields()))
	for _, t := range slices.Concat(c.set, c.add) {
		name := t.Use.Field
		if !accepted.Matches(name) && !httpfield.BelongsToClient(name) && !httpfield.IsForwarded(name) && !httpfield.IsFromProxy(name) {
			names = append(names, name)
		}
	}
	return names
}

// copied returns the names of the headers that the edits read. For example, the value "{header.x-id}" reads x-id.
func (c *editList) copied() (names []string) {
	templates := slices.Concat(c.set, c.add)
	if c.host != nil {
		templates = append(templates, c.host)
	}
	for _, t := range templates {
		for _, v := range t.Values() {
			if v.Kind == placeholder.Header {
				names = append(names, v.Name)
			}
		}
	}
	return names
}

func compile(n config.Node, e *edits, into placeholder.Destination) (*editList, error) {
	replace, err := compileReplacements(n.Key("replace"), e.Replace)
	c, errs := &editList{replace: replace}, []error{err}
	for _, name := range e.Remove {
		errs = append(errs, checkPattern(n.Key("remove"), name))
		if strings.Contains(name, "*") {
			c.patterns = append(c.patterns, httpfield.NewGlobs([]string{name})...)
		} else {
			c.remove = append(c.remove, strings.ToLower(name))
		}
	}
	fields := func(key string, from map[string]string) (out []*placeholder.Template) {
		at := n.Key(key)
		for _, name := range slices.Sorted(maps.Keys(from)) {
			use := placeholder.Use{Into: into, Field: name}
			if strings.EqualFold(name, "host") {
				use.Into = placeholder.BackendHost
			}
			t, err := at.Key(name).Template(from[name], use)
			errs = append(errs, checkName(at, name), checkValue(at.Key(name), name, from[name]), err)
			switch {
			case key == "set" && slices.Contains(c.remove, strings.ToLower(name)):
				errs = append(errs, n.Key("remove").Errorf("%s is both set and removed", name))
			case use.Into == into:
				out = append(out, t)
			case key == "set":
				c.host = t
			default:
				errs = append(errs, n.Errorf("host can only be set"))
			}
		}
		return out
	}
	c.set = fields("set", e.Set)
	c.add = fields("add", e.Add)
	if into == placeholder.RequestField { // Header.Set and Header.Del cover the other edits
		c.imitated = slices.AppendSeq(slices.Collect(maps.Keys(e.Replace)), maps.Keys(e.Add))
	}
	if slices.Contains(c.remove, "host") {
		errs = append(errs, n.Errorf("host can only be set"))
	}
	return c, errors.Join(errs...)
}

// connectionFields describe the connection or the framing of a message. Only the proxy
// writes them.
var connectionFields = []string{"connection", "content-length", "keep-alive", "proxy-connection",
	"te", "trailer", "transfer-encoding", "upgrade"}

// checkName checks that a filter may use a field name.
func checkName(n config.Node, name string) error {
	if strings.Contains(name, "*") {
		return n.Errorf("%s: * is not a wildcard here; write each name", name)
	}
	return checkPattern(n, name)
}

// checkPattern checks a name that may have a *. It must be a token (RFC 9110, section 5.6.2).
func checkPattern(n config.Node, name string) error {
	if name == "" {
		return n.Errorf("a field has no name")
	}
	for _, c := range []byte(name) {
		letter := 'a' <= c|0x20 && c|0x20 <= 'z' || '0' <= c && c <= '9'
		if !letter && !strings.ContainsRune("!#$%&'*+-.^_`|~", rune(c)) {
			return n.Errorf("%q is not a field name", name)
		}
	}
	if slices.Contains(connectionFields, strings.ToLower(name)) {
		return n.Errorf("%s is a connection header, which the proxy writes itself", name)
	}
	return nil
}

// checkValue checks that a field value has no control character (RFC 9110, section 5.5).
func checkValue(n config.Node, name, value string) error {
	for _, c := range []byte(value) {
		if c < ' ' && c != '\t' || c == 0x7f {
			return n.Errorf("the value of %s has a control character", name)
		}
	}
	return nil
}
