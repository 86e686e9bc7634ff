package cache

import (
	"encoding/binary"
	"slices"
	"time"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/l7"
)

// The head of a stored response consists of its kind, the encoded httpcache.Object, a fetchRecord, the length-prefixed
// variant, and the header fields.
const (
	retryAt    = 1 + httpcache.ObjectSize
	receivedAt = retryAt + 8
	backendAt  = receivedAt + 8
	lengthAt   = backendAt + 8
	variantAt  = lengthAt + 2
	maxVariant = 2 << 10
)

// fetchRecord describes the last fetch of a stored response.
type fetchRecord struct {
	retry    int64  // earliest time to retry a failed refresh, in Unix milliseconds
	received int64  // Unix time in nanoseconds at which the head or a 304 arrived; 0 if the refresh failed
	backend  uint64 // hash of the address of the backend that sent it
}

// appendHead encodes a head. variant holds the names and values of the request fields that select the response, as
// varyRecord.appendValues writes them. It is stored for operators to read; lookups compare only its hash.
func appendHead(dst []byte, o *httpcache.Object, last fetchRecord, variant []byte, fields []l7.Field) []byte {
	dst = o.Append(append(dst, headResponse))
	dst = binary.LittleEndian.AppendUint64(dst, uint64(last.retry))
	dst = binary.LittleEndian.AppendUint64(dst, uint64(last.received))
	dst = binary.LittleEndian.AppendUint64(dst, last.backend)
	variant = variant[:min(len(variant), maxVariant)]
	dst = append(binary.LittleEndian.AppendUint16(dst, uint16(len(variant))), variant...)
	for i := range fields {
		dst = binary.LittleEndian.AppendUint16(dst, uint16(len(fields[i].Name)))
		dst = binary.LittleEndian.AppendUint32(dst, uint32(len(fields[i].Value)))
		dst = append(append(dst, fields[i].Name...), fields[i].Value...)
	}
	return dst
}

// roomForStatus is how many bytes are reserved after a copied head, for the values of Age, Cache-Status and
// Content-Range.
const roomForStatus = 256

// load copies the head of a response out of the store. It reports false if the head is
// damaged.
func (r *Reader) load(o cachestore.Object) bool {
	head := o.Head()
	fields, ok := encodedFields(head)
	if !ok {
		return false
	}
	r.stored, _ = httpcache.ReadObject(head[1:])
	r.length = o.Length()
	r.received, r.backend = int64(binary.LittleEndian.Uint64(head[receivedAt:])), binary.LittleEndian.Uint64(head[backendAt:])
	switch end, staleAt := o.Expires(), expiry(&r.stored); {
	case end.Equal(staleAt):
	case end.Before(staleAt): // a soft purge has made the response stale early
		r.stored.Expire(end)
		r.received = 0
	default: // limitLifetime has shortened the lifetime in the head
		r.stored.Cut = int32(end.Sub(staleAt) / time.Second)
	}
	r.retry = time.UnixMilli(int64(binary.LittleEndian.Uint64(head[retryAt:])))
	r.text = append(slices.Grow(r.text[:0], len(fields)+roomForStatus), fields...)
	r.fields, ok = readFields(r.fields[:0], r.text)
	return ok
}

// expiry returns the time at which a response becomes stale, unless limitLifetime has shortened its lifetime.
func expiry(o *httpcache.Object) time.Time {
	return time.UnixMilli(o.Born + (int64(o.Lifetime)+int64(o.Cut))*1000)
}

// encodedFields returns the fields at the end of a head. It reports false if the head is damaged.
func encodedFields(head []byte) ([]byte, bool) {
	if len(head) < variantAt || head[0] != headResponse {
		return nil, false
	}
	at := variantAt + int(binary.LittleEndian.Uint16(head[lengthAt:]))
	if len(head) < at {
		return nil, false
	}
	return head[at:], true
}

// readFields decodes the header fields in text and appends them to fields. Their strings point into text.
func readFields(fields []l7.Field, text []byte) ([]l7.Field, bool) {
	for len(text) > 0 {
		if len(text) < 6 {
			return fields, false
		}
		name, value := int(binary.LittleEndian.Uint16(text)), int(binary.LittleEndian.Uint32(text[2:]))
		text = text[6:]
		if len(text) < name+value {
			return fields, false
		}
		fields = append(fields, l7.Field{
			Name:  unsafe.String(unsafe.SliceData(text), name),
			Value: unsafe.String(unsafe.SliceData(text[name:]), value)})
		text = text[name+value:]
	}
	return fields, true
}

// The kinds of heads in the store.
const (
	headResponse = 1
	headVary     = 2
)
