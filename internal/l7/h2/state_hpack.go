package h2

import (
	"sort"

	"golang.org/x/net/http2/hpack"
)

// entryOverhead is the number of bytes that HPACK adds to the size of each dynamic table entry (RFC 7541, section 4.1).
const entryOverhead = 32

// exportDecoder reads d's dynamic table, and destroys the table in the process. hpack.Decoder gives no access to its
// table, so exportDecoder makes d decode a reference to each entry.
func exportDecoder(d *hpack.Decoder) DecoderState {
	scratch := takeBuffer()
	defer scratch.release()
	entries := make([]hpack.HeaderField, 0, 16)
	d.SetEmitEnabled(true)
	d.SetEmitFunc(func(f hpack.HeaderField) { entries = append(entries, f) })
	for hasEntry(d, len(entries), scratch.b) { // each call appends one entry
	}
	d.SetEmitEnabled(false)
	s := DecoderState{Limit: probeLimit(d, scratch.b)}
	b := scratch.b
	for i := len(entries) - 1; i >= 0; i-- {
		b = appendEntry(b, entries[i])
	}
	s.Table = append(s.Table, b...)
	return s
}

// hasEntry reports whether d's dynamic table has an entry i, where 0 is the newest. It finds out by decoding a
// reference to that entry, so d also emits the entry.
func hasEntry(d *hpack.Decoder, i int, scratch []byte) bool {
	_, err := d.Write(appendInt(scratch, 0x80, 7, uint64(staticLen+1+i)))
	return err == nil
}

// probeLimit finds the table's size limit by inserting entries of different sizes. An entry that exceeds the limit
// empties the table (section 4.4). A limit that is too small for any entry is reported as 0.
func probeLimit(d *hpack.Decoder, scratch []byte) uint32 {
	tooLarge := func(content int) bool {
		// Insert an entry with an empty name and a value of the given length.
		b := appendInt(append(scratch, 0x40, 0), 0, 7, uint64(content))
		_, err := d.Write(append(b, make([]byte, content)...))
		return err != nil || !hasEntry(d, 0, scratch)
	}
	if !tooLarge(tableSize - entryOverhead) { // try the full size first, because few peers lower the limit
		return tableSize
	}
	if content := sort.Search(tableSize-entryOverhead, tooLarge); content > 0 {
		return uint32(entryOverhead + content - 1)
	}
	return 0
}

// appendEntry appends the HPACK instruction that inserts f into the dynamic table. If the name is in the static table,
// it is encoded as an index. The decoder then needs no copy of the name.
func appendEntry(b []byte, f hpack.HeaderField) []byte {
	if k := lookup(f.Name); k != nil && k.index > 0 && k.name == f.Name {
		b = appendInt(b, 0x40, 6, uint64(k.index))
	} else {
		b = appendString(append(b, 0x40), f.Name, false)
	}
	return appendString(b, f.Value, false)
}

// staticField is a header block that changes no table.
var staticField = []byte{0x82}

// restore fills the table of a new decoder.
func (s *DecoderState) restore(d *hpack.Decoder) error {
	d.SetEmitEnabled(false) // the next real header section turns emitting back on
	d.SetMaxDynamicTableSize(s.Limit)
	if _, err := d.Write(s.Table); err != nil {
		return err
	}
	if err := d.Close(); err != nil {
		return err
	}
	// The decoder keeps a pointer to its last input. Give it a dummy field, so that it lets go of s.Table.
	_, _ = d.Write(staticField)
	return d.Close()
}

func (e *encoder) export() EncoderState {
	e.start()
	return EncoderState{Limit: uint32(e.max), Resized: e.resized, Cleared: e.cleared}
}

func (e *encoder) restore(s EncoderState) {
	e.started, e.max, e.resized, e.cleared = true, int(s.Limit), s.Resized, s.Cleared
}
