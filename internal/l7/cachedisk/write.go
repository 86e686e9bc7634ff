package cachedisk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	// batches is how many batches exist. Records are dropped while no batch is free, so a slow device neither ties up
	// memory nor delays eviction.
	batches = 2

	// queueLength leaves room for all batches, and for the functions that callers pass to Queue.
	queueLength = batches + 2

	maxBatch = 3 << 20 // bytes

	// If a write takes longer than slowWrite, the device is taken out of use.
	slowWrite = 10 * time.Second

	// closeWait bounds how long Close waits for the device.
	closeWait = 2 * time.Second
)

// Batch gathers records that are written together. Its methods belong to one goroutine.
type Batch struct {
	disk    *Disk
	data    []byte
	records []entry
	before  func() bool
	written func(n int, hash, place uint64)
}

// Batch returns an empty batch, or nil if the device is out of use or still busy with earlier batches. The caller must
// finish the batch by calling Write.
func (d *Disk) Batch() *Batch {
	if d.Out() {
		return nil
	}
	select {
	case b := <-d.free:
		return b
	default:
		d.counts[Dropped].Add(1)
		return nil
	}
}

// Add adds a record of the given size to the batch, and returns the buffer for the caller to fill. It returns nil if
// the record does not fit.
//
// hash identifies the record. Clients must not be able to predict it, or they could craft a body that looks like the
// record of another key.
func (b *Batch) Add(hash uint64, size int) []byte {
	from := len(b.data)
	end := from + (recordHeader+size+Unit-1)/Unit*Unit
	if size > MaxRecord || end > maxBatch || len(b.records) == maxEntries {
		b.disk.counts[Dropped].Add(1)
		return nil
	}
	b.data = slices.Grow(b.data, end-from)[:end]
	record := b.data[from : from+recordHeader+size]
	binary.LittleEndian.PutUint32(record[4:], uint32(size))
	binary.LittleEndian.PutUint64(record[8:], hash)
	b.records = append(b.records, entry{hash, uint32(from / Unit), 0, uint32(len(record))})
	return record[recordHeader:]
}

// Label attaches a number to the record that was added last. Disk.Tables returns it.
func (b *Batch) Label(label uint32) { b.records[len(b.records)-1].label = label }

// Write queues the batch for the device and returns at once. The writing goroutine first calls before(), which can
// reject the batch by returning false. Afterwards it calls written() for each record that is now readable. n numbers
// the records from 0, in the order in which they were added.
func (b *Batch) Write(before func() bool, written func(n int, hash, place uint64)) {
	b.before, b.written = before, written
	if len(b.records) == 0 || !b.disk.Queue(b.write) {
		b.recycle()
	}
}

func (b *Batch) recycle() {
	b.data, b.records, b.before, b.written = b.data[:0], b.records[:0], nil, nil
	b.disk.free <- b
}

func (b *Batch) write() {
	defer b.recycle()
	d := b.disk
	defer time.AfterFunc(slowWrite, func() { d.breaker.stop(ErrSlow) }).Stop()
	if d.Out() || !b.before() || d.check("write", d.append(b)) != nil {
		d.counts[Dropped].Add(uint64(len(b.records)))
	}
}

// Queue schedules f to run on the writing goroutine. It reports false if the queue is full.
func (d *Disk) Queue(f func()) bool {
	select {
	case d.queue <- f:
		return true
	default:
		return false
	}
}

func (d *Disk) runQueue() {
	defer close(d.stopped)
	for f := range d.queue {
		if f == nil {
			return
		}
		f()
	}
}

// Close ends the writes. It waits at most 4 s for the device. No batch may be written after it;
// reads in progress may still call their function.
func (d *Disk) Close() error {
	d.breaker.close()
	d.closing.Do(func() {
		select {
		case d.queue <- nil:
		case <-time.After(closeWait):
		}
	})
	select {
	case <-d.stopped:
		return nil
	case <-time.After(closeWait):
		return fmt.Errorf("close: %w", ErrSlow)
	}
}

// segment is the disk segment that this process is currently writing. Only the writing goroutine uses it.
type segment struct {
	open   bool
	number uint64 // index in the ring of segments
	next   int64  // offset just after the last record
	table  table
}

func (s *segment) hasRoom(b *Batch) bool {
	return s.open && s.next+int64(len(b.data)) <= SegmentSize-tableSize && len(s.table.entries)+len(b.records) <= maxEntries
}

// append writes a batch to the open segment, or to the next segment if it does not fit. If the host crashes during the
// write, the checksums later reveal the incomplete records.
func (d *Disk) append(b *Batch) error {
	s := &d.segment
	if !s.hasRoom(b) {
		if err := d.begin(); err != nil {
			return err
		}
	}
	for _, r := range b.records {
		record := b.data[r.place*Unit:][:r.size]
		binary.LittleEndian.PutUint32(record, checksum(record))
		r.place += uint32(s.next / Unit)
		s.table.entries = append(s.table.entries, r)
	}
	s.open = false
	if err := d.write(b.data, segmentStart(s.number)+s.next); err != nil {
		return err
	}
	if err := d.write(s.table.encode(), tableStart(s.number)); err != nil {
		return err
	}
	// Sync after every batch, so that unwritten data cannot pile up.
	if err := d.file.Sync(); err != nil {
		return err
	}
	s.open = true
	s.next += int64(len(b.data))
	d.counts[Writes].Add(uint64(len(b.records)))
	for i, r := range s.table.entries[len(s.table.entries)-len(b.records):] {
		b.written(i, r.hash, placeOf(s.number, r))
	}
	return nil
}

func (d *Disk) write(p []byte, at int64) error {
	n, err := d.file.WriteAt(p, at)
	d.counts[WriteBytes].Add(uint64(n))
	return err
}

// begin opens the oldest segment for writing, and reports its old records to Options.Replaced.
func (d *Disk) begin() error {
	sequence := d.options.Next()
	number := sequence % d.Segments()
	old, err := d.readTable(number)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return err
	}
	for _, r := range old.entries {
		d.options.Replaced(r.hash, placeOf(number, r))
	}
	entries := d.segment.table.entries[:0]
	d.segment = segment{open: true, number: number, table: table{owner: d.owner, sequence: sequence, entries: entries}}
	return nil
}
