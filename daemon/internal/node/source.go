package node

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
)

// Bounds of files.
const (
	maxDocument = 16 << 20
	maxFile     = 32 << 20 // has room for a list of a million networks; package config bounds the total
)

// documentName is the name of the saved document in errors.
const documentName = "the document"

// source is the text of a configuration. The settings are in the file. The objects are in
// the file as well, or in a document of their own.
type source struct {
	owner    datadir.Owner
	file     string           // path of the configuration file
	settings []byte           // its complete text
	objects  []byte           // the document; nil if the file owns the objects
	edited   string           // name of the document in errors
	revision state.Revision   // of the document
	released uint64           // number of the revision at which the file took the objects back
	shared   *sharedfiles.Set // the files of the document

	// Of an edit, until preview has used them:
	sent      map[string]api.File // they replace those of shared; nil: the set stays as it is
	asWritten *config.Config      // the whole file that the objects were cut from, so that notes have its lines; usually nil
	onlySent  bool                // the document must not name further files of the node
}

// summary has the properties of a source that need a parse of its text. They are computed once,
// because the node uses them after every event.
type summary struct {
	workerText     []byte // result of document, without the credentials of checks
	unmasked       error  // why workerText has some of them
	objectsDigest  string
	fileHasObjects bool // besides protect
	fileProtects   bool // the file has the section protect
	sharedProtects bool // the document has it
}

func (s source) summarize() summary {
	inFile := bytes.TrimSpace(config.Objects(s.settings))
	objects := inFile
	if s.owner == datadir.OwnedDocument {
		objects = bytes.TrimSpace(s.objects)
	}
	sum := sha256.Sum256(objects)
	text, unmasked := config.MaskCheckSecrets(s.file, s.document())
	protect := bytes.TrimSpace(config.Protect(s.settings))
	return summary{workerText: text, unmasked: unmasked, objectsDigest: hex.EncodeToString(sum[:8]),
		fileHasObjects: len(inFile) > len(protect), fileProtects: len(protect) > 0, sharedProtects: config.Protect(s.objects) != nil}
}

// holder returns the text that has the objects, which an operator edits.
func (s source) holder() []byte {
	if s.owner == datadir.OwnedDocument {
		return s.objects
	}
	return s.settings
}

// document returns the complete text for the workers.
func (s source) document() []byte {
	if s.owner == datadir.OwnedFile {
		return s.settings
	}
	return config.Join(s.settings, s.objects)
}

func (s source) parse(filters map[string]func(config.Node) error, previous *config.Config) (*config.Config, error) {
	o := config.Options{File: s.file, Objects: cmp.Or(s.edited, documentName), Filters: filters, Previous: previous, Notes: new(config.Errors)}
	if s.owner == datadir.OwnedDocument {
		return config.ParseWith(s.settings, s.objects, o)
	}
	return config.Parse(s.settings, o)
}

// same reports whether both give the same configuration.
func (s source) same(o source) bool {
	return s.owner == o.owner && bytes.Equal(s.settings, o.settings) && bytes.Equal(s.objects, o.objects) &&
		s.revision == o.revision && s.shared.ID() == o.shared.ID()
}

// Generation identifies a configuration by a counter and the node that created it.
type Generation = state.Generation
