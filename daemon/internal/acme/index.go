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
	"time"
)

// buckets is the number of groups into which records are divided when nodes compare their records. An order and its
// certificate have the same ID, and so share a bucket. With 100 000 certificates, each bucket holds about 400 KB.
const buckets = 1024

// entry is a record with its decoded body.
type entry struct {
	Record
	hash        uint64       // covers the name, rank and body
	certificate *certificate // nil unless the record is a valid certificate
	order       *order       // nil unless the record is a valid order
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

// pem returns the certificate's chain and key, or nil if the entry holds no certificate. Like isOnDemand and isActive,
// it may be called on a nil entry.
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

// index holds the records in memory. It updates its summaries incrementally, so the cost of a change does not depend on
// the number of records. The zero value is empty.
type index struct {
	buckets [buckets]map[string]*entry // each maps a record's name to its entry
	sums    [buckets]uint64            // the sum of the hashes in each bucket
	active  map[string]*entry          // orders in progress, by name
	changed map[string]bool            // the IDs that have changed since takeChanged
	resumes map[string]time.Time       // the latest order.AccountResumes, by directory
	versions
}

// versions holds counters that increase when records change, so that callers can tell when a cached result is stale.
type versions struct {
	list  uint64 // changes to the set of on-demand certificates
	files uint64 // changes to anything that Manager.Files reads
}

func idIn(record string) string { return record[strings.IndexByte(record, '/')+1:] }

func bucketOf(record string) int {
	id := idIn(record)
	n, _ := strconv.ParseUint(id[:min(len(id), 4)], 16, 16) // 0 for an invalid name, which no record has
	return int(n % buckets)
}

// get returns nil if there is no such record.
func (x *index) get(name string) *entry { return x.buckets[bucketOf(name)][name] }

// set replaces a record, or removes it if e is nil.
func (x *index) set(name string, e *entry) {
	if x.active == nil {
		x.active, x.resumes = map[string]*entry{}, map[string]time.Time{}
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
	if e != nil && e.order != nil && e.order.AccountResumes.After(x.resumes[e.order.Directory]) {
		x.resumes[e.order.Directory] = e.order.AccountResumes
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

// all yields every entry. The caller may remove records while iterating.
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

// clone returns a deep copy, which the caller may change.
func (o *order) clone() order {
	c := *o
	c.Unable, c.Challenges, c.Rejected = slices.Clone(o.Unable), maps.Clone(o.Challenges), maps.Clone(o.Rejected)
	c.Records = slices.Clone(o.Records)
	for name, kinds := range c.Rejected {
		c.Rejected[name] = slices.Clone(kinds)
	}
	return c
}
