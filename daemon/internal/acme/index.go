package acme

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// buckets is the number of groups in which nodes compare their records. The order and the certificate of an ID are
// in the same one, and 100 000 certificates make about 400 KB for each.
const buckets = 1024

// entry is a record with its decoded body.
type entry struct {
	Record
	hash        uint64       // of name, rank and body
	certificate *certificate // nil: the record is none, or invalid
	order       *order       // likewise
}

func newEntry(r Record) *entry {
	h := sha256.New()
	fmt.Fprintln(h, r.Name, r.Rank)
	h.Write(r.Body)
	e := &entry{Record: r, hash: binary.BigEndian.Uint64(h.Sum(nil))}
	if strings.HasPrefix(r.Name, certificateKind) && json.Unmarshal(r.Body, &e.certificate) != nil {
		e.certificate = nil
	}
	if strings.HasPrefix(r.Name, orderKind) && json.Unmarshal(r.Body, &e.order) != nil {
		e.order = nil
	}
	return e
}

// pem returns the chain and key of a certificate, or nil. Like the next two methods, it accepts a nil entry.
func (e *entry) pem() []byte {
	if e == nil || e.certificate == nil {
		return nil
	}
	return e.certificate.PEM
}

func (e *entry) isOnDemand() bool { return e != nil && e.order != nil && e.order.OnDemand }

func (e *entry) isActive() bool {
	return e != nil && e.order != nil && (e.order.Busy || len(e.order.Challenges) > 0)
}

// index has the records in memory, and follows their changes, so that the work for a change is independent
// of the number of records. The zero value is empty.
type index struct {
	buckets [buckets]map[string]*entry // by name
	sums    [buckets]uint64            // of the hashes in each bucket
	active  map[string]*entry          // orders in progress, by name
	changed map[string]bool            // IDs, since takeChanged
	versions
}

// versions count the changes of records that matter to a result.
type versions struct {
	list  uint64 // of the set of certificates on demand
	files uint64 // of all that Manager.Files reads
}

func idIn(record string) string { return record[strings.IndexByte(record, '/')+1:] }

func bucketOf(record string) int {
	id := idIn(record)
	n, _ := strconv.ParseUint(id[:min(len(id), 4)], 16, 16) // 0 for an invalid name, which no record has
	return int(n % buckets)
}

// get returns nil if there is no such record.
func (x *index) get(name string) *entry { return x.buckets[bucketOf(name)][name] }

// set replaces a record; nil removes it.
func (x *index) set(name string, e *entry) {
	if x.active == nil {
		x.active = map[string]*entry{}
	}
	if x.changed == nil {
		x.changed = map[string]bool{}
	}
	b, old := bucketOf(name), x.get(name)
	if x.buckets[b] == nil {
		x.buckets[b] = map[string]*entry{}
	}
	if old != nil {
		x.sums[b] -= old.hash
		delete(x.buckets[b], name)
		delete(x.active, name)
	}
	if e != nil {
		x.sums[b] += e.hash
		x.buckets[b][name] = e
	}
	if e.isActive() {
		x.active[name] = e
	}
	x.changed[idIn(name)] = true
	listed := old.isOnDemand() != e.isOnDemand()
	if listed {
		x.list++
	}
	if listed || !bytes.Equal(old.pem(), e.pem()) || old.isActive() || e.isActive() || strings.HasPrefix(name, accountKind) {
		x.files++
	}
}

// all permits the removal of records meanwhile.
func (x *index) all() iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		for _, bucket := range &x.buckets {
			for _, e := range bucket {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// clone returns an order that the caller may change.
func (o *order) clone() order {
	c := *o
	c.Unable, c.Challenges, c.Rejected = slices.Clone(o.Unable), maps.Clone(o.Challenges), maps.Clone(o.Rejected)
	for name, kinds := range c.Rejected {
		c.Rejected[name] = slices.Clone(kinds)
	}
	return c
}
