package config

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
)

// FoundFile is the name of the discovered backends among the files of a configuration. No
// file can have this name.
const FoundFile = "\x00found"

// FoundCache converts lists of discovered backends. Each method reuses the results of its last call
// for unchanged lists, so callers must change neither arguments nor results. The zero value is ready
// for use by one goroutine at a time.
type FoundCache struct {
	merged  map[*Pool]derived[*Pool] // by the pool of the document
	encoded map[string]derived[[]byte]
	decoded map[string]decodedLine // by its text
}

// derived is a result, and the list that it was computed from.
type derived[T any] struct {
	from   []Backend
	result T
}

type decodedLine struct {
	text  string
	lists map[string][]Backend
}

// Merge returns a copy of c with the discovered backends of each pool, by pool name. If the
// document also lists a backend, the document's settings apply. An unchanged pool is the same
// pointer as before, by which health checks and workers recognize it.
func (f *FoundCache) Merge(c *Config, found map[string][]Backend) *Config {
	last := f.merged
	f.merged = make(map[*Pool]derived[*Pool], len(found))
	if len(found) == 0 {
		return c
	}
	with := *c
	with.Pools = slices.Clone(c.Pools)
	for i, p := range c.Pools {
		list, d := found[p.Name], last[p]
		if p.Discover == nil || len(list) == 0 {
			continue
		}
		if !slices.Equal(d.from, list) {
			d = derived[*Pool]{list, p.withFound(list)}
		}
		with.Pools[i], f.merged[p] = d.result, d
	}
	return &with
}

func (p *Pool) withFound(found []Backend) *Pool {
	with := *p
	with.Backends = slices.Clone(p.Backends)
	known := make(map[string]bool, len(p.Backends)+len(found))
	for _, b := range p.Backends {
		known[b.Address] = true
	}
	for _, b := range found {
		if known[b.Address] {
			continue
		}
		known[b.Address] = true
		b.Found = true
		with.Backends = append(with.Backends, &b)
	}
	return &with
}

// Encode returns the content of FoundFile: a JSON object with a line for each list, sorted by name.
func (f *FoundCache) Encode(found map[string][]Backend) []byte {
	last := f.encoded
	f.encoded = make(map[string]derived[[]byte], len(found))
	pieces := [][]byte{[]byte("{")}
	for i, name := range keys(found) {
		d, known := last[name]
		if !known || !slices.Equal(d.from, found[name]) {
			object, _ := json.Marshal(map[string][]Backend{name: found[name]}) // cannot fail
			d = derived[[]byte]{found[name], object[1 : len(object)-1]}
		}
		if i > 0 {
			pieces = append(pieces, foundSeparator)
		}
		f.encoded[name], pieces = d, append(pieces, d.result)
	}
	return bytes.Join(append(pieces, []byte("}")), nil)
}

var foundSeparator = []byte("\n,")

// Decode reads the output of Encode. An empty text has no backends.
func (f *FoundCache) Decode(text []byte) (map[string][]Backend, error) {
	last := f.decoded
	f.decoded = make(map[string]decodedLine, len(last))
	if len(text) == 0 {
		return nil, nil
	}
	found := make(map[string][]Backend, len(last))
	for line := range bytes.SplitSeq(bytes.Trim(text, "{}"), foundSeparator) {
		d, known := last[string(line)]
		if !known {
			d.text = string(line)
			if err := json.Unmarshal(fmt.Appendf(nil, "{%s}", line), &d.lists); err != nil {
				return nil, fmt.Errorf("read the backends that were found: %w", err)
			}
		}
		f.decoded[d.text] = d
		maps.Copy(found, d.lists)
	}
	return found, nil
}
