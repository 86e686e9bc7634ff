package config

import (
	"reflect"
	"slices"

	"github.com/goccy/go-yaml/ast"

	"github.com/cirque-lb/lb/internal/terms"
)

// Options configures Parse.
type Options struct {
	File string // the document's name in errors; may be empty
	// Objects is the file name to show for errors in ParseWith's second document.
	Objects string
	// Filters maps each filter's name to a function that checks its settings. A filter that is not in the map is an
	// error. If the map is nil, filters are not checked.
	Filters map[string]func(Node) error
	// Lookup returns the value of a variable, as os.LookupEnv does; see Expand. If it is nil, ${NAME} is plain text.
	// Errors do not show the values. Notes may, until they have passed Config.Conceal.
	Lookup func(name string) (string, bool)
	// Host determines some defaults. If it is nil, the host and user of this process apply.
	Host *Host
	// Notes receives warnings about valid settings that are probably mistakes, such as a route that no request can
	// reach. If Notes is nil, these checks are skipped.
	Notes *Errors
	// Previous is an earlier result that was parsed with the same Filters, or nil. Routes, pools and certificates whose
	// text is unchanged are reused from Previous. Reuse saves time and memory, and does not change the result.
	Previous *Config
	// Stored says that an earlier build may have stored the document, or the objects of ParseWith. Migrate then applies after
	// the variables are expanded, because a variable may hold a retired value.
	Stored bool
	// MayBeShared lets Parse take a document without any of a node's settings for a shared configuration. What depends on those
	// settings, such as the section cluster, is then left for the nodes to check; see Config.SkippedSettings.
	MayBeShared bool
}

func (o Options) migrated(text []byte) []byte {
	if o.Stored {
		return Migrate(text)
	}
	return text
}

// objectSections are the sections that `lbctl config adopt` moves to the shared configuration. The other sections are
// the node's settings, and stay in the node's file.
var objectSections = []string{"acme", "include", "listeners", "routes", "pools", "services", protectSection}

// protectSection is special among objectSections: if the shared configuration lacks it, a node uses the section in its
// own file. That way, a node keeps blocking its networks after `lbctl config adopt` or an upgrade.
const protectSection = "protect"

// settingsBeside decides which sections of the node's own file still apply when the given shared configuration is in
// use. The returned function is true for the names of those sections.
func settingsBeside(objects []byte) func(key string) bool {
	shared := Protect(objects) != nil
	return func(key string) bool {
		return !slices.Contains(objectSections, key) || key == protectSection && !shared
	}
}

// Parse reads a document, sets the defaults and validates the result. The error is an Errors
// with all problems. Parse is safe for concurrent use.
func Parse(data []byte, o Options) (*Config, error) {
	x := newSubstitution(o.Lookup)
	data = o.migrated(x.expand(o.File, data))
	return x.finish(o, func(p *parse) {
		p.config.lacksSettings = o.MayBeShared
		p.readFiles(parts(o.File, data), func(key string) section {
			p.config.lacksSettings = p.config.lacksSettings && !p.shape.isSetting(key)
			return readIt
		})
	})
}

// ParseWith builds a configuration from two documents. The first supplies the node's settings, and the second supplies
// the objects, such as listeners and pools. Error messages call the documents o.File and o.Objects.
//
// Settings in the second document are errors. Objects in the first are ignored, with one exception: its protect section
// applies if the second document has none.
func ParseWith(settings, objects []byte, o Options) (*Config, error) {
	applies := settingsBeside(objects)
	x := newSubstitution(o.Lookup)
	settings, objects = x.expand(o.File, parts(o.File, settings)[0].text), o.migrated(x.expand(o.Objects, objects))
	return x.finish(o, func(p *parse) {
		p.read(p.config, part{o.File, settings}, func(key string) section {
			if applies(key) {
				return readIt
			}
			return skipIt
		})
		p.readFiles(parts(o.Objects, objects), func(key string) section {
			if p.shape.isSetting(key) {
				return refuseIt
			}
			return readIt
		})
	})
}

// parseBy builds a configuration, using the callback to decode the documents. For speed, the first attempt parses the
// routes separately from the rest of their document. If that attempt fails, parseBy parses each document again as a
// whole, unless the documents are too large.
func parseBy(o Options, read func(*parse)) (*Config, error) {
	p := newParse(o)
	// Reuse the unchanged pools and certificates ("pieces") from the previous parse. A reused pool skips some checks
	// for warnings (see notePools). So if the caller wants warnings, the previous parse must have run those checks.
	if o.Previous != nil && (o.Notes == nil || o.Previous.noted != nil) {
		p.known = o.Previous.pieces
	}
	read(p)
	c, err := p.finish()
	// If unchanged pieces were skipped but turn out to be needed, parse everything again. For example, reporting an
	// error needs the positions of all pieces.
	if p.skips && (err != nil || p.needsAll || !c.checksPiecesLike(o.Previous)) {
		p = newParse(o)
		read(p)
		c, err = p.finish()
	}
	if p.unreadable == nil {
		return c, err
	}
	whole := newParse(o)
	whole.open = open
	read(whole)
	if slices.ContainsFunc(whole.errs, func(e *Error) bool { return e.Code == CodeTooLarge }) {
		return nil, Errors{p.unreadable}
	}
	return whole.finish()
}

// skipsSetting reports whether a check must do without one of the node's settings, and records that.
func (c *Config) skipsSetting(key string) bool {
	if c.lacksSettings && !slices.Contains(c.skippedSettings, key) {
		c.skippedSettings = append(c.skippedSettings, key)
	}
	return c.lacksSettings
}

// SkippedSettings returns the node's settings that the objects need, if Options.MayBeShared has applied.
func (c *Config) SkippedSettings() []string { return c.skippedSettings }

// section says how to treat a top-level key.
type section int

const (
	readIt section = iota
	skipIt
	refuseIt
	mainOnly
)

// parse holds the state for reading one configuration from one or two documents.
type parse struct {
	options Options
	config  *Config
	shape   *shape
	places  map[any]Node
	failed  map[ast.Node]bool // values that already have an error, so that they get no second error
	partial bool              // a document was not read to its end
	errs    Errors

	open       func(file string, text []byte) (*document, *Error)
	routeFiles []routeFile // in the order of their routes
	unreadable *Error      // the error from routeList.parse, if any

	known    map[textDigest]*checkedPiece // pools and certificates that can be reused from Options.Previous
	pieces   map[any]*placedPiece         // by *Pool or *CertificateFiles
	skips    bool                         // the parser has skipped known pieces
	needsAll bool                         // parse again without skipping, to check a limit or find a position
}

func newParse(o Options) *parse {
	p := &parse{
		options: o, config: &Config{}, shape: shapeOf(reflect.TypeFor[Config]()), places: map[any]Node{}, failed: map[ast.Node]bool{},
	}
	p.pieces = map[any]*placedPiece{}
	p.open = func(file string, text []byte) (*document, *Error) { return outline(file, text, p.isKnown) }
	p.shape.setDefaults(reflect.ValueOf(p.config).Elem())
	return p
}

// tokensPerValue is the usual number of YAML tokens for each decoded value.
const tokensPerValue = 3

// read decodes a document, calling choose(key) to decide what to do with each top-level section. The routes are
// returned as unparsed text.
func (p *parse) read(into *Config, from part, choose func(key string) section) (routes *routeList) {
	doc, err := p.open(from.file, from.text)
	if err != nil {
		p.errs, p.partial = append(p.errs, err), true
		return nil
	}
	p.config.misread = append(p.config.misread, doc.refusals...)
	if doc.root == nil {
		return nil
	}
	if len(p.places) == 0 {
		p.places = make(map[any]Node, len(doc.tokenLines)/tokensPerValue) // growing the map would cost as much as filling it
	}
	d := newDecoder(doc, p.places)
	d.failed = p.failed
	defer func() {
		p.errs = append(p.errs, d.errs...)
		p.partial = p.partial || len(d.errs) >= maxErrors
		p.addPieces(into, doc)
		doc.release()
	}()
	root, ok := d.plain(doc.root)
	if !ok {
		return nil
	}
	entries, ok := d.entries(root, field{key: "the document"})
	if !ok {
		return nil
	}
	for _, e := range entries {
		f, known := p.shape.fields[e.key]
		switch {
		case !known:
			d.errorf(e.node.Key, CodeUnknownKey, p.shape.keyHint("", e.key), "unknown key %q", e.key)
		case choose(e.key) == readIt && doc.routes != nil && doc.routes.key == e.node:
			routes = doc.routes
		case choose(e.key) == readIt:
			d.at(e.key, e.node.Value, reflect.ValueOf(into).Elem().FieldByIndex(f.index), f)
		case choose(e.key) == refuseIt:
			d.errorf(e.node.Key, CodeSection, "set it in the node's own file",
				"%s is a node setting, so it cannot be in the shared configuration", e.key)
		case choose(e.key) == mainOnly:
			d.errorf(e.node.Key, CodeInclude, "move it to the main file",
				"an included file may have listeners, routes, pools and services, but not %s", e.key)
		}
	}
	return routes
}

func (s *shape) isSetting(key string) bool {
	_, known := s.fields[key]
	return known && !slices.Contains(objectSections, key)
}

// finish sets the defaults that depend on the host, and validates the result.
func (p *parse) finish() (*Config, error) {
	host := p.options.Host
	if host == nil {
		host = thisHost()
	}
	host.fill(p.config)
	p.setProgramDefaults()
	if !p.partial {
		newValidator(p).all()
	}
	if err := p.errs.sorted(); err != nil {
		return nil, err
	}
	p.config.splitListeners()
	return p.config, nil
}

// Pool returns the pool with a name, or nil.
func (c *Config) Pool(name string) *Pool {
	for _, p := range c.Pools {
		if p.Name == name {
			return p
		}
	}
	return nil
}

// Listener returns the listener with a name, or nil.
func (c *Config) Listener(name string) *Listener {
	for _, l := range c.Listeners {
		if l.Name == name {
			return l
		}
	}
	return nil
}

// ID is the backend's identity in a pool.
func (b Backend) ID(pool string) terms.BackendID {
	return terms.BackendID{Pool: pool, Address: b.Address}
}

// Files returns the names of the files that the workers need, sorted and without duplicates. These are certificates,
// keys and CAs. Files used by filters are included if Options.Filters was set. The cluster key is left out, because
// only the supervisor reads it.
//
// The names appear as written, so a relative name refers to the document's directory.
func (c *Config) Files() []string {
	names := map[string]bool{}
	for _, clients := range c.verifications() {
		names[clients.ClientCA], names[clients.ClientCRL] = true, true
	}
	for _, l := range c.Listeners {
		if l.TLS == nil {
			continue
		}
		for _, f := range l.TLS.Certificates {
			cert, key := f.Files()
			names[cert], names[key] = true, true
		}
	}
	for f := range c.allFilters {
		for _, file := range f.files {
			names[file.name] = true
		}
	}
	for _, p := range c.Pools {
		if p.TLS != nil {
			names[p.TLS.CA], names[p.TLS.Cert], names[p.TLS.Key] = true, true, true
		}
	}
	if c.Trace != nil {
		names[c.Trace.CA] = true
	}
	delete(names, "")
	return keys(names)
}
