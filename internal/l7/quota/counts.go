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

// Counts returns a Counts for the user with the given name. For the same name, all of the node's processes derive the
// same table keys. If clusterSecret returns a secret, so do all other nodes that have that secret. clusterSecret may be
// nil.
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

// Reserve is like Take, for callers that pass an event loop's cached time. That time lags a little, which can make a
// request seem too early. So if a request misses the limit only narrowly, Reserve tries again with the current time.
//
// A positive result means that the request is rejected, and says how long the client has to wait. Zero or a negative
// result means that the request was counted. For example, -20 ms means that it came 20 ms ahead of the average rate,
// but within the tolerance.
func (t *Table) Reserve(key uint64, at time.Time, interval, tolerance time.Duration) time.Duration {
	wait := t.take(key, at, interval, tolerance)
	if wait > 0 && wait <= maxLoopDelay {
		if now := time.Now(); now.After(at) {
			return t.take(key, now, interval, tolerance)
		}
	}
	return wait
}
