// Package discovered adds the backends that a node has found to its configuration, and encodes them for the workers and
// the disk. Start at Cache.Merge.
package discovered

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/cirque-lb/lb/config"
)

// Cache converts lists of discovered backends. Each method reuses the results of its last call
// for unchanged lists, so callers must change neither arguments nor results. The zero value is ready
// for use by one goroutine at a time.
type Cache struct {
	merged  map[*config.Pool]derived[*config.Pool] // by the pool of the document
	encoded map[string]derived[[]byte]
	decoded map[string]decodedLine // by its text
}

// derived is a result, and the list that it was computed from.
type derived[T any] struct {
	from   []config.Backend
	result T
}

type decodedLine struct {
	text  string
	lists map[string][]config.Backend
}

// Merge returns a copy of c with the discovered backends of each pool, by pool name. If the
// document also lists a backend, the document's settings apply. An unchanged pool is the same
// pointer as before, by which health checks and workers recognize it.
func (f *Cache) Merge(c *config.Config, found map[string][]config.Backend) *config.Config {
	last := f.merged
	f.merged = make(map[*config.Pool]derived[*config.Pool], len(found))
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
			d = derived[*config.Pool]{list, withFound(p, list)}
		}
		with.Pools[i], f.merged[p] = d.result, d
	}
	return &with
}

func withFound(p *config.Pool, found []config.Backend) *config.Pool {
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

// Encode returns the content of config.FoundFile: a JSON object with a line for each list, sorted by name.
func (f *Cache) Encode(found map[string][]config.Backend) []byte {
	last := f.encoded
	f.encoded = make(map[string]derived[[]byte], len(found))
	pieces := [][]byte{[]byte("{")}
	for i, name := range slices.Sorted(maps.Keys(found)) {
		d, known := last[name]
		if !known || !slices.Equal(d.from, found[name]) {
			object, _ := json.Marshal(map[string][]config.Backend{name: found[name]}) // cannot fail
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
func (f *Cache) Decode(text []byte) (map[string][]config.Backend, error) {
	last := f.decoded
	f.decoded = make(map[string]decodedLine, len(last))
	if len(text) == 0 {
		return nil, nil
	}
	found := make(map[string][]config.Backend, len(last))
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
