package cachedisk

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"iter"
)

// table lists the records of a segment. It is the last part of the segment.
type table struct {
	owner    uint64
	sequence uint64 // orders the segments by age
	entries  []entry
}

// entry is a record in a table.
type entry struct {
	hash  uint64
	place uint32 // relative to the segment, in units
	label uint32 // see Batch.Label
	size  uint32 // set only while the entry is in a Batch
}

const (
	tableSize   = 64 << 10
	tableHeader = 32 // checksum of what follows, number of entries, owner, sequence, 8 bytes unused
	entrySize   = 16
	maxEntries  = (tableSize - tableHeader) / entrySize

	// firstTableRead is how many bytes the first read of a table fetches. That covers the whole table if the segment's
	// records average more than 65 KiB. Longer tables need a second read.
	firstTableRead = 4 << 10
)

// placeOf returns the place of an entry in the file.
func placeOf(segment uint64, e entry) uint64 {
	return uint64(segmentStart(segment)/Unit) + uint64(e.place)
}

func tableStart(segment uint64) int64 { return segmentStart(segment+1) - tableSize }

func (t *table) encode() []byte {
	p := make([]byte, tableHeader, tableHeader+len(t.entries)*entrySize)
	binary.LittleEndian.PutUint32(p[4:], uint32(len(t.entries)))
	binary.LittleEndian.PutUint64(p[8:], t.owner)
	binary.LittleEndian.PutUint64(p[16:], t.sequence)
	for _, e := range t.entries {
		p = binary.LittleEndian.AppendUint64(p, e.hash)
		p = binary.LittleEndian.AppendUint32(p, e.place)
		p = binary.LittleEndian.AppendUint32(p, e.label)
	}
	binary.LittleEndian.PutUint32(p, crc32.Checksum(p[4:], castagnoli))
	return p
}

// readTable reads a segment's table. It returns ErrDamaged if the segment has no valid table with this cache's owner
// number.
func (d *Disk) readTable(segment uint64) (table, error) {
	p := make([]byte, firstTableRead, tableSize)
	if _, err := d.file.ReadAt(p, tableStart(segment)); err != nil {
		return table{}, err
	}
	n := int(binary.LittleEndian.Uint32(p[4:]))
	t := table{owner: binary.LittleEndian.Uint64(p[8:]), sequence: binary.LittleEndian.Uint64(p[16:])}
	if n == 0 || n > maxEntries || t.owner != d.owner {
		return table{}, ErrDamaged
	}
	end := tableHeader + n*entrySize
	if end > len(p) {
		p = p[:end]
		if _, err := d.file.ReadAt(p[firstTableRead:], tableStart(segment)+firstTableRead); err != nil {
			return table{}, err
		}
	}
	p = p[:end]
	if crc32.Checksum(p[4:], castagnoli) != binary.LittleEndian.Uint32(p) {
		return table{}, ErrDamaged
	}
	for p = p[tableHeader:]; len(p) > 0; p = p[entrySize:] {
		t.entries = append(t.entries,
			entry{binary.LittleEndian.Uint64(p), binary.LittleEndian.Uint32(p[8:]), binary.LittleEndian.Uint32(p[12:]), 0})
	}
	return t, nil
}

// Record is a record that a table lists.
type Record struct {
	Hash, Place uint64
	// Sequence is the sequence number of the record's segment. If two records have the same hash, the record with the
	// higher number is newer.
	Sequence uint64
	Label    uint32 // see Batch.Label
}

// SegmentOf returns the number of the segment that contains the given place (a file offset divided by Unit).
func SegmentOf(place uint64) uint64 { return (place*Unit - HeaderSize) / SegmentSize }

// Tables reads the tables of all segments and yields their records. It blocks on the device, and stops after yielding
// an I/O error. Segments without a table are skipped.
func (d *Disk) Tables() iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for segment := range d.Segments() {
			t, err := d.readTable(segment)
			if errors.Is(err, ErrDamaged) {
				continue
			}
			if err := d.check("read a table", err); err != nil {
				yield(Record{}, err)
				return
			}
			for _, e := range t.entries {
				if !yield(Record{e.hash, placeOf(segment, e), t.sequence, e.label}, nil) {
					return
				}
			}
		}
	}
}
