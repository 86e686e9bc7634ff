package telemetry

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// A flight recorder is shared memory that survives the end of its process. The recorder holds the last requests of each
// thread and some counters, which help to find the cause of a crash. Each thread writes its own part without
// synchronisation, because the memory is read only after the process has ended.
const (
	recorderMagic    = 0x6c626466
	recorderVersion  = 1  // version of the memory layout
	recorderHeader   = 64 // bytes in the memory's header, and in each thread's header
	RecordsPerThread = 64
	recordLength     = 160                                            // length of a record, in bytes
	recordText       = 40                                             // offset of the text in a record
	threadLength     = recorderHeader + RecordsPerThread*recordLength // bytes for each thread
)

// RecorderSize returns the size of a recorder in bytes.
func RecorderSize(threads int) int { return recorderHeader + threads*threadLength }

// Recorder is one thread's part of the flight recorder: counters, followed by a ring of records. The zero value records
// nothing.
type Recorder struct {
	mem    []byte
	begun  uint64
	ended  uint64
	failed uint64 // requests that ended with a 5xx or without a response
}

// NewRecorders divides a recorder's memory among threads. If the memory is too small, nothing is recorded.
func NewRecorders(mem []byte, threads int) []Recorder {
	all := make([]Recorder, threads)
	if len(mem) < RecorderSize(threads) {
		return all
	}
	for i := range all {
		at := recorderHeader + i*threadLength
		all[i].mem = mem[at : at+threadLength : at+threadLength]
	}
	binary.LittleEndian.PutUint32(mem[4:], recorderVersion)
	binary.LittleEndian.PutUint32(mem[8:], uint32(threads))
	binary.LittleEndian.PutUint32(mem, recorderMagic)
	return all
}

// Begin records the start of a request and returns its number, or 0 if recording is off.
func (f *Recorder) Begin(s *l7.Session) uint64 {
	if f.mem == nil {
		return 0
	}
	f.begun++
	r := f.record(f.begun)
	le := binary.LittleEndian
	le.PutUint64(r, f.begun)
	le.PutUint64(r[8:], uint64(s.Start.UnixNano()))
	le.PutUint64(r[16:], ^uint64(0))
	le.PutUint16(r[24:], 0)
	text := r[recordText:recordText]
	for i, part := range [...]string{s.Request.Method, s.Request.Listener, s.Route.Name, withoutParameters(s.Request.Target)} {
		text = append(text, part[:min(len(part), cap(text)-len(text), 48)]...)
		r[32+i] = byte(len(text))
	}
	le.PutUint64(f.mem, f.begun)
	return f.begun
}

// End records the end of a request, unless a newer request has replaced its record.
func (f *Recorder) End(number uint64, status int, took time.Duration) {
	if f.mem == nil || number == 0 {
		return
	}
	le := binary.LittleEndian
	f.ended++
	le.PutUint64(f.mem[8:], f.ended)
	if status == 0 || status >= 500 {
		f.failed++
		le.PutUint64(f.mem[16:], f.failed)
	}
	if r := f.record(number); le.Uint64(r) == number {
		le.PutUint64(r[16:], uint64(took))
		le.PutUint16(r[24:], uint16(status))
	}
}

func (f *Recorder) record(number uint64) []byte {
	at := recorderHeader + int(number%RecordsPerThread)*recordLength
	return f.mem[at : at+recordLength : at+recordLength]
}

// ReadRecorder reads a recorder after its process has ended. It returns the last requests of all threads, newest first,
// and the sums of the threads' counters. The result is empty if mem does not hold a recorder.
func ReadRecorder(mem []byte) (f stats.Recording) {
	f.Requests = []stats.RecordedRequest{} // an empty list in JSON, not null
	le := binary.LittleEndian
	if len(mem) < recorderHeader || le.Uint32(mem) != recorderMagic || le.Uint32(mem[4:]) != recorderVersion {
		return f
	}
	threads := int(le.Uint32(mem[8:]))
	if threads > len(mem)/threadLength {
		return f
	}
	for t := range threads {
		part := mem[recorderHeader+t*threadLength:]
		f.Begun += le.Uint64(part)
		f.Ended += le.Uint64(part[8:])
		f.Failed += le.Uint64(part[16:])
		for i := range RecordsPerThread {
			if r, ok := readRecord(part[recorderHeader+i*recordLength:][:recordLength]); ok {
				r.Thread = t
				f.Requests = append(f.Requests, r)
			}
		}
	}
	slices.SortStableFunc(f.Requests, func(a, b stats.RecordedRequest) int { return b.Time.Compare(a.Time) })
	return f
}

func readRecord(r []byte) (stats.RecordedRequest, bool) {
	le := binary.LittleEndian
	if le.Uint64(r) == 0 {
		return stats.RecordedRequest{}, false
	}
	var parts [4]string
	from := 0
	for i := range parts {
		to := int(r[32+i])
		if to < from || to > recordLength-recordText { // the process ended while it wrote this record
			return stats.RecordedRequest{}, false
		}
		parts[i] = string(bytes.ToValidUTF8(r[recordText+from:recordText+to], []byte("?")))
		from = to
	}
	out := stats.RecordedRequest{
		Time: time.Unix(0, int64(le.Uint64(r[8:]))).UTC(), Method: parts[0], Listener: parts[1], Route: parts[2], Path: parts[3],
	}
	if took := le.Uint64(r[16:]); took == ^uint64(0) {
		out.UnderWay = true
	} else {
		out.Took, out.Status = time.Duration(took), int(le.Uint16(r[24:]))
	}
	return out, true
}
