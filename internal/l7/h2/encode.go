package h2

import (
	"hash/maphash"
	"strings"

	"golang.org/x/net/http2/hpack"
)

// encoder encodes header sections (RFC 7541). Unlike hpack.Encoder it copies the strings that it stores, because the
// memory of a request is reused. A field enters the dynamic table only on its second occurrence, so that unique values
// do not evict repeated ones.
type encoder struct {
	shared bool // the connection carries requests of several clients

	// The dynamic table is a ring. The newest entry is the last.
	entries []entry
	hashes  []uint32
	first   int // index of the oldest entry
	count   int
	size    int
	max     int  // the table's size limit, in bytes
	started bool // the max field has been initialised
	resized bool // the next section must begin with a size update
	cleared bool // that update must first set the size to 0

	seen [32]uint16 // the upper halves of the hashes of fields that were sent as literals
	// recent guesses where a name's field is in the ring, so that a repeated field needs no hash and no search. Names share
	// its elements, and entries move, so a guess may be wrong.
	recent [32]uint8
}

type entry struct {
	data []byte // name and value; the array is reused
	name int    // length of the name in data
}

const tableSize = 4096

// limit applies the peer's SETTINGS_HEADER_TABLE_SIZE.
func (e *encoder) limit(v uint32) {
	e.start()
	max := int(min(v, tableSize))
	if max == e.max {
		return
	}
	// The peer may lower the limit and raise it again between two header sections. We must then send two size updates:
	// the smallest size, and the final one (RFC 7541, section 4.2). We send 0 as the smallest size, which empties the
	// table. Otherwise the decoder in x/net would reject the second update.
	e.cleared = e.cleared || e.resized && max > e.max
	e.max = max
	e.resized = true
	if e.cleared {
		e.count, e.size = 0, 0
	}
	e.evict(0)
}

func (e *encoder) start() {
	if !e.started {
		e.started, e.max = true, tableSize
	}
}

// begin starts a header section.
func (e *encoder) begin(b []byte) []byte {
	e.start()
	if e.resized {
		if e.cleared {
			b = append(b, 0x20)
		}
		b = appendInt(b, 0x20, 5, uint64(e.max))
		e.resized, e.cleared = false, false
	}
	return b
}

var seed = maphash.MakeSeed()

// field encodes one field, with its name in lower case.
func (e *encoder) field(b []byte, name, value string) []byte {
	guess := &e.recent[slot(name)%uint(len(e.recent))]
	if i := e.indexAt(int(*guess), name, value); i > 0 {
		return appendInt(b, 0x80, 7, uint64(i))
	}
	k := lookup(name)
	if k == nil {
		k = &knownField{name: lower(name)}
	}
	if i := k.static(value); i > 0 {
		return appendInt(b, 0x80, 7, uint64(i))
	}
	if k.flags&never != 0 {
		return e.literal(b, 0x10, 4, k, value, false)
	}
	if k.flags&unique != 0 || e.shared && k.flags&public == 0 || len(k.name)+len(value) > tableSize/4 {
		return e.literal(b, 0x00, 4, k, value, false)
	}
	h := k.hash
	if h == 0 {
		h = uint32(maphash.String(seed, k.name))
	}
	h = h*31 + uint32(maphash.String(seed, value))
	if i, at := e.find(h, k.name, value); i > 0 {
		*guess = uint8(at) // the ring has at most tableSize/entryOverhead entries
		return appendInt(b, 0x80, 7, uint64(i))
	}
	if seen := &e.seen[h%32]; *seen != uint16(h>>16) {
		*seen = uint16(h >> 16)
		return e.literal(b, 0x00, 4, k, value, false)
	}
	b = e.literal(b, 0x40, 6, k, value, true)
	e.insert(h, k.name, value)
	return b
}

// literal encodes a field as a literal. Huffman coding is used only for fields that enter the dynamic table, because
// for other fields the coding takes more time than it saves.
func (e *encoder) literal(b []byte, pattern byte, bits uint, k *knownField, value string, huffman bool) []byte {
	b = appendInt(b, pattern, bits, uint64(k.index))
	if k.index == 0 {
		b = appendString(b, k.name, huffman)
	}
	return appendString(b, value, huffman)
}

func appendString(b []byte, s string, huffman bool) []byte {
	if huffman {
		if n := hpack.HuffmanEncodeLength(s); n < uint64(len(s)) {
			b = appendInt(b, 0x80, 7, n)
			return hpack.AppendHuffmanString(b, s)
		}
	}
	b = appendInt(b, 0, 7, uint64(len(s)))
	return append(b, s...)
}

// appendInt encodes an integer with a prefix of this many bits (section 5.1).
func appendInt(b []byte, pattern byte, bits uint, v uint64) []byte {
	limit := uint64(1)<<bits - 1
	if v < limit {
		return append(b, pattern|byte(v))
	}
	b = append(b, pattern|byte(limit))
	for v -= limit; v >= 0x80; v >>= 7 {
		b = append(b, byte(v)|0x80)
	}
	return append(b, byte(v))
}

// find returns the index of a field in the dynamic table and its position in the ring. The index is 0 if it is not there.
func (e *encoder) find(h uint32, name, value string) (index, at int) {
	for i := e.count - 1; i >= 0; i-- {
		at = (e.first + i) & (len(e.hashes) - 1)
		if e.hashes[at] != h {
			continue
		}
		if index = e.indexAt(at, name, value); index > 0 {
			return index, at
		}
	}
	return 0, 0
}

// indexAt returns the index of a field in the dynamic table if it is at this position in the ring, and otherwise 0. It
// compares the names first, so a secret, which never enters the table, is compared with no value.
func (e *encoder) indexAt(at int, name, value string) int {
	rank := (at - e.first) & (len(e.entries) - 1) // 0 for the oldest entry
	if e.count == 0 || rank >= e.count {
		return 0
	}
	x := &e.entries[at]
	if x.name != len(name) || len(x.data) != len(name)+len(value) {
		return 0
	}
	if stored := x.data[:x.name]; string(stored) != name && !equalFold(stored, name) || string(x.data[x.name:]) != value {
		return 0
	}
	return staticLen + e.count - rank
}

// insert adds a field to the dynamic table, as the peer's decoder does.
func (e *encoder) insert(h uint32, name, value string) {
	size := len(name) + len(value) + 32
	e.evict(size)
	if size > e.max {
		return
	}
	if e.count == len(e.entries) {
		e.grow()
	}
	at := (e.first + e.count) & (len(e.entries) - 1)
	x := &e.entries[at]
	x.data = append(append(x.data[:0], name...), value...)
	x.name = len(name)
	e.hashes[at] = h
	e.count++
	e.size += size
}

func (e *encoder) evict(need int) {
	for e.count > 0 && e.size+need > e.max {
		e.size -= len(e.entries[e.first].data) + 32
		e.first = (e.first + 1) & (len(e.entries) - 1)
		e.count--
	}
}

func (e *encoder) grow() {
	n := max(8, 2*len(e.entries))
	entries, hashes := make([]entry, n), make([]uint32, n)
	for i := range e.count {
		at := (e.first + i) & (len(e.entries) - 1)
		entries[i], hashes[i] = e.entries[at], e.hashes[at]
	}
	e.entries, e.hashes, e.first = entries, hashes, 0
}

func lower(name string) string {
	for i := 0; i < len(name); i++ {
		if classes[name[i]]&isUpper != 0 {
			return strings.ToLower(name)
		}
	}
	return name
}
