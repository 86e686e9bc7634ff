package node

import (
	"bytes"
	"encoding/json"
)

// decoded keeps the decoded gossip records of one part, so that a reconcile parses only those that have changed. The zero
// value is empty. It is not safe for concurrent use.
type decoded[T any] struct {
	last map[string]decodedRecord[T] // by member
}

type decodedRecord[T any] struct {
	body  []byte
	value T
	valid bool
	alive bool // its member
}

// of returns the records of a part, by node. It ignores those in the format of another version. The caller owns the map, but
// must not modify its values.
func (d *decoded[T]) of(c Cluster, part string) map[string]T {
	records := c.Records(part)
	all, kept := make(map[string]T, len(records)), make(map[string]decodedRecord[T], len(records))
	for _, r := range records {
		one := d.last[r.Member]
		if !bytes.Equal(one.body, r.Body) {
			one = decodedRecord[T]{body: r.Body}
			one.valid = json.Unmarshal(r.Body, &one.value) == nil
		}
		one.alive = r.Alive
		if kept[r.Member] = one; one.valid {
			all[r.Member] = one.value
		}
	}
	d.last = kept
	return all
}
