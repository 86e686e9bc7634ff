// Package cachedisk lets the HTTP cache grow beyond memory and survive a reboot, without a slow or failing disk ever
// blocking a request. It stores records in one preallocated file per device. It knows nothing of HTTP and has no index:
// the caller keeps each record's position in the file, called its place, in memory.
//
// The file is a ring of segments:
//
//	header, for the caller │ segment │ segment │ …
//	                       └ records │ table of the records
//
// Each process writes records in batches to its own segment, and rewrites the segment's table with every batch.
// Disk.Tables uses these tables to find the records after a reboot.
//
// No call waits for the device: reads and writes run on goroutines of this package, their
// number is bounded, and a call that finds no free one fails at once. A record has a checksum,
// because a reader may meet a record that is being replaced, or that was written in part.
//
// Begin at Disk.Read and Batch.
package cachedisk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// Unit is the alignment of records, in bytes. A place is a file offset divided by Unit.
	Unit = 1 << 10

	// HeaderSize is the size of the file's header, which the caller accesses with ReadHeader and WriteHeader. Its last
	// Unit bytes are reserved for testing the device.
	HeaderSize = 4 << 20

	// SegmentSize is the unit in which old records are replaced.
	SegmentSize = 16 << 20

	// MinSize is the minimum file size. The file needs several segments, because each process writes to its own.
	MinSize = HeaderSize + 15*SegmentSize

	// MaxRecord is the size of the largest record.
	MaxRecord = 1 << 20

	// maxReads limits concurrent reads, and thereby the number of kernel threads that a hung device can block.
	maxReads = 64

	// firstRead is how many bytes the first read of a record fetches. Longer records need a second read.
	firstRead = 16 << 10
)

var (
	// ErrDamaged means that there is no intact record at the given position. The record may have been overwritten.
	ErrDamaged = errors.New("no valid record")

	// ErrSlow means that an operation timed out.
	ErrSlow = errors.New("the device does not respond in time")
)

// File is the preallocated file, or a test's device with faults.
type File interface {
	io.ReaderAt
	io.WriterAt
	Sync() error // returns when the device has the written data
}

// OSFile is a File whose Sync uses fdatasync, which skips the modification time because nothing reads it.
type OSFile struct{ *os.File }

// Sync returns when the device has the written data.
func (f OSFile) Sync() error {
	if err := unix.Fdatasync(int(f.Fd())); err != nil {
		return fmt.Errorf("synchronize %s: %w", f.Name(), err)
	}
	return nil
}

// Options configures Open. The functions are called on goroutines of the package.
type Options struct {
	Size    int64         // file size in bytes
	Timeout time.Duration // time after which a read fails

	// Next returns the next number of a sequence that all processes share. It selects the
	// segment to write.
	Next func() uint64
	// Replaced is called for each record in a segment that is about to be overwritten.
	Replaced func(hash, place uint64)
	// Report gets the error that takes the device out of use, and nil when it is used again.
	Report func(error)
}

// Disk is one process's handle on a cache file.
type Disk struct {
	file    File
	options Options
	owner   uint64
	breaker breaker
	reading atomic.Int64

	queue   chan func() // for the writing goroutine
	free    chan *Batch
	closing sync.Once
	stopped chan struct{}
	segment segment

	counts [events]atomic.Uint64
}

// Event is something that a Disk counts.
type Event int

// The events.
const (
	Reads      Event = iota // records that were read
	Damaged                 // places without a valid record
	Busy                    // reads rejected because maxReads were already running
	Slow                    // reads that timed out
	Failed                  // reads and writes that the device refused
	Writes                  // records that were written
	Dropped                 // records that were not written; also counts 1 each time no batch was free
	ReadBytes               // bytes read for records
	WriteBytes              // bytes written for records, tables and padding
	events
)

// Count returns how often an event happened in this process.
func (d *Disk) Count(e Event) uint64 { return d.counts[e].Load() }

// Own sets the owner ID that this cache writes into its segment tables. Tables with a different ID are ignored. Call
// Own before Tables and Batch.
func (d *Disk) Own(owner uint64) { d.owner = owner }

// Open returns a Disk that uses f. It does not access the device.
func Open(f File, o Options) *Disk {
	d := &Disk{file: f, options: o, queue: make(chan func(), queueLength), free: make(chan *Batch, batches), stopped: make(chan struct{})}
	d.breaker.report, d.breaker.test = o.Report, d.test
	for range batches {
		d.free <- &Batch{disk: d}
	}
	go d.runQueue()
	return d
}

// Segments returns the number of segments in the file.
func (d *Disk) Segments() uint64 { return uint64(d.options.Size-HeaderSize) / SegmentSize }

func segmentStart(number uint64) int64 { return HeaderSize + int64(number)*SegmentSize }

// Out reports whether the device is out of use after errors.
func (d *Disk) Out() bool { return d.breaker.out.Load() }

// A record has a header: the checksum of what follows (CRC-32C), the size, and the hash that
// the caller gave it.
const recordHeader = 16

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(record []byte) uint32 { return crc32.Checksum(record[4:], castagnoli) }

// Read reads the record at a place and passes it to done, on another goroutine. It returns false, and does not call
// done, if the device is out of use or busy. hash is the value that was passed to Batch.Add; the caller must compare
// the rest of the key.
func (d *Disk) Read(hash, place uint64, done func([]byte, error)) bool {
	if d.Out() {
		return false
	}
	if d.reading.Add(1) > maxReads {
		d.reading.Add(-1)
		d.counts[Busy].Add(1)
		return false
	}
	var finished atomic.Bool
	timeout := time.AfterFunc(d.options.Timeout, func() {
		if !finished.Swap(true) {
			d.counts[Slow].Add(1)
			d.breaker.failed(ErrSlow)
			done(nil, ErrSlow)
		}
	})
	go func() {
		defer d.reading.Add(-1)
		record, err := d.load(hash, place)
		if finished.Swap(true) {
			return
		}
		timeout.Stop()
		d.judge(err)
		done(record, err)
	}()
	return true
}

// judge counts the result of a read.
func (d *Disk) judge(err error) {
	switch {
	case err == nil:
		d.counts[Reads].Add(1)
	case errors.Is(err, ErrDamaged):
		d.counts[Damaged].Add(1)
	default:
		d.counts[Failed].Add(1)
		d.breaker.failed(err)
		return
	}
	d.breaker.succeeded()
}

func (d *Disk) load(hash, place uint64) ([]byte, error) {
	at := int64(place) * Unit
	if at < HeaderSize || at+firstRead > d.options.Size {
		return nil, ErrDamaged
	}
	p := make([]byte, firstRead)
	if _, err := d.file.ReadAt(p, at); err != nil {
		return nil, fmt.Errorf("read: %w", err)
	}
	end := recordHeader + int(binary.LittleEndian.Uint32(p[4:]))
	if binary.LittleEndian.Uint64(p[8:]) != hash || end > recordHeader+MaxRecord || at+int64(end) > d.options.Size {
		return nil, ErrDamaged
	}
	if end > len(p) {
		p = append(make([]byte, 0, end), p...)[:end]
		if _, err := d.file.ReadAt(p[firstRead:], at+firstRead); err != nil {
			return nil, fmt.Errorf("read: %w", err)
		}
	}
	p = p[:end]
	if checksum(p) != binary.LittleEndian.Uint32(p) {
		return nil, ErrDamaged
	}
	d.counts[ReadBytes].Add(uint64(end))
	return p[recordHeader:], nil
}

// ReadHeader reads a part of the header. It waits for the device.
func (d *Disk) ReadHeader(p []byte, offset int64) error {
	_, err := d.file.ReadAt(p, offset)
	return d.check("read the header", err)
}

// WriteHeader writes a part of the header. It waits for the device.
func (d *Disk) WriteHeader(p []byte, offset int64) error {
	return d.check("write the header", d.writeSynced(p, offset))
}

// Part is a part of the header.
type Part struct {
	Data   []byte
	Offset int64
}

// WriteHeaderParts writes several parts of the header. It waits for the device once.
func (d *Disk) WriteHeaderParts(parts []Part) error {
	for _, p := range parts {
		if err := d.write(p.Data, p.Offset); err != nil {
			return d.check("write the header", err)
		}
	}
	return d.check("write the header", d.file.Sync())
}

func (d *Disk) writeSynced(p []byte, at int64) error {
	if err := d.write(p, at); err != nil {
		return err
	}
	return d.file.Sync()
}

// check takes the device out of use at once if err is not nil. Use it for errors that affect more than one record.
func (d *Disk) check(operation string, err error) error {
	if err == nil {
		return nil
	}
	d.counts[Failed].Add(1)
	d.breaker.stop(err)
	return fmt.Errorf("%s: %w", operation, err)
}

// testPlace is the end of the header, which the caller does not use.
const testPlace = HeaderSize - Unit

// test reports whether the device writes in reasonable time.
func (d *Disk) test() error {
	begin := time.Now()
	if err := d.writeSynced(make([]byte, Unit), testPlace); err != nil {
		return err
	}
	if time.Since(begin) > slowTest {
		return ErrSlow
	}
	return nil
}

const slowTest = time.Second
