package node

import (
	"os"
	"path/filepath"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/config"
)

// Origin says where a node's configuration comes from, and how this program checks the configuration. Startup, reloads
// and `lbd validate` all read the configuration through an Origin, so none of them needs to know whether there is a
// file.
type Origin struct {
	// File is the path of the configuration file. Relative names in the configuration are resolved against this file's
	// directory.
	File string
	// Compiled is the text of a configuration that is built into the program, or nil. If it is set, the File field is
	// only a name, and is not read from disk. A compiled configuration can refer to Go functions in this build of the
	// program. It cannot be replaced by an edit or a saved generation, which may have been written for another build.
	Compiled []byte

	// The following functions validate the configuration. Each field may be nil.
	Filters   map[string]func(config.Node) error
	CheckKeys func([]byte) error // checks the content of cluster.key_file
	// Probe sends synthetic requests through the routes, and returns notes about any requests that end up in the wrong
	// place.
	Probe func(c *config.Config, files map[string][]byte) (config.Errors, error)
}

// Read returns the text with included files inserted and environment variables expanded. The workers receive this
// expanded text, because their own environment may be different.
//
// If a variable or an included file is faulty, Read returns config.Errors. It returns the text even then, so that the
// caller can use the unaffected settings.
func (o Origin) Read() ([]byte, error) { return o.readFor(datadir.OwnedFile) }

// ReadMain is like Read, but neither includes files nor expands variables.
func (o Origin) ReadMain() ([]byte, error) {
	if o.Compiled != nil {
		return o.Compiled, nil
	}
	return datadir.ReadBounded(o.File, maxDocument)
}

// readFor is like Read, but ignores unreadable included files if the shared configuration owns the objects.
func (o Origin) readFor(owner datadir.Owner) ([]byte, error) {
	text, err := o.ReadMain()
	if err != nil || o.Compiled != nil {
		return text, err
	}
	text, missing := config.Include(o.File, text, os.LookupEnv)
	text, err = config.Expand(o.File, text, os.LookupEnv)
	if missing != nil && owner == datadir.OwnedFile {
		return text, missing
	}
	return text, err
}

// Parse reads and checks the text. Even after an error, it returns as much of the text as could be read.
func (o Origin) Parse() (c *config.Config, text []byte, err error) {
	text, err = o.Read()
	if err != nil {
		return nil, text, withOtherErrors(err, text, config.Options{File: o.File, Filters: o.Filters})
	}
	c, err = source{owner: datadir.OwnedFile, file: o.File, settings: text}.parse(o.Filters, nil)
	return c, text, err
}

// displayName returns the configuration's name as shown in the status and in events. For a compiled configuration it
// omits the directory, so that operators do not look for a file there.
func (o Origin) displayName() string {
	if o.Compiled != nil {
		return filepath.Base(o.File)
	}
	return o.File
}

// checkEditable returns an error if the configuration is compiled into the program.
func (o Origin) checkEditable() error {
	if o.Compiled == nil {
		return nil
	}
	return fail(Conflict, "change Program.Config, build the program, and run `lbctl upgrade`",
		"the configuration is compiled into this program")
}
