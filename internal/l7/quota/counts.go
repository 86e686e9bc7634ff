package quota

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/siphash"
)

// Counts derives the table keys for one user of a Table, such as a filter. Clients cannot predict the keys.
type Counts struct {
	table *Table
	seed  siphash.Key

	clusterSecret func() *[32]byte
	name          siphash.Key // digest of the name
}

// Counts returns the Counts for a name. They derive the same keys in all of the node's processes. While clusterSecret
// returns a secret, the keys are also the same on all nodes that share that secret. clusterSecret may be nil.
func (t *Table) Counts(name string, clusterSecret func() *[32]byte) *Counts {
	secret, digest := t.Seed(), sha256.Sum256([]byte(name))
	base := siphash.NewKey([16]byte(secret[:]))
	return &Counts{
		table:         t,
		seed:          siphash.Key{base.Sum([]byte("0" + name)), base.Sum([]byte("1" + name))},
		clusterSecret: clusterSecret,
		name:          siphash.NewKey([16]byte(digest[:])),
	}
}

// Table returns the table that has the counts.
func (c *Counts) Table() *Table { return c.table }

// Key returns the key of a text.
func (c *Counts) Key(text string) uint64 {
	return c.secret().Sum(unsafe.Slice(unsafe.StringData(text), len(text)))
}

// KeyOfAddress returns the key of an address.
func (c *Counts) KeyOfAddress(a netip.Addr) uint64 {
	if a.Is4() {
		b := a.As4()
		return c.secret().Sum(b[:])
	}
	b := a.As16()
	return c.secret().Sum(b[:])
}

func (c *Counts) secret() siphash.Key {
	if c.clusterSecret == nil {
		return c.seed
	}
	s := c.clusterSecret()
	if s == nil {
		return c.seed
	}
	return siphash.Key{binary.LittleEndian.Uint64(s[:]) ^ c.name[0], binary.LittleEndian.Uint64(s[8:]) ^ c.name[1]}
}

// Private returns a table that no other process shares.
func Private() (*Table, error) {
	f, err := Create()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return Open(f)
}

// maxLoopDelay is the most that an event loop's cached time normally lags behind the clock.
const maxLoopDelay = 10 * time.Millisecond

// Reserve is like Take, for callers that pass an event loop's cached time. Another loop may already have counted a
// request with a later time, so Reserve reads the clock before it rejects a request by a small margin.
//
// A positive result is the time to wait. Otherwise the request was counted, and the result tells how early it was: -20
// ms means 20 ms before the average rate would allow it.
func (t *Table) Reserve(key uint64, at time.Time, interval, tolerance time.Duration) time.Duration {
	wait := t.take(key, at, interval, tolerance)
	if wait > 0 && wait <= maxLoopDelay {
		if now := time.Now(); now.After(at) {
			return t.take(key, now, interval, tolerance)
		}
	}
	return wait
}
