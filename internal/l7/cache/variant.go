package cache

import (
	"encoding/binary"
	"slices"
	"strings"
	"unsafe"

	"github.com/cirque-lb/lb/internal/l7/httpcache"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/l7"
)

// appendVariant appends to key a hash of the request fields that Vary lists.
func (r *Reader) appendVariant(key []byte) []byte {
	if r.vary.composed {
		r.compose()
	}
	r.text = r.vary.appendValues(r.text[:0], r.request.Header)
	r.vary.hash = r.cache.Store.Tag(r.text)
	return binary.BigEndian.AppendUint64(append(key, 0), r.vary.hash)
}

// variantKey returns the key of a variant.
func variantKey(base []byte, hash uint64) []byte {
	return binary.BigEndian.AppendUint64(append(slices.Clone(base), 0), hash)
}

// MaxVariants is how many variants of a URL are stored at once.
const MaxVariants = 32

// varyRecord lists the variants of a URL whose responses have a Vary header. It is stored under the URL's own key.
type varyRecord struct {
	names    []byte   // the fields that Vary lists, as httpcache.VaryNames returns them
	hashes   []uint64 // one hash for each stored variant
	composed bool     // the proxy sets one of the fields itself
	hash     uint64   // hash of the current request's variant
}

// encode returns the record as a head for the store.
func (v *varyRecord) encode() []byte {
	head := []byte{headVary, 0}
	if v.composed {
		head[1] = 1
	}
	head = binary.LittleEndian.AppendUint16(head, uint16(len(v.names)))
	head = append(head, v.names...)
	for _, hash := range v.hashes {
		head = binary.LittleEndian.AppendUint64(head, hash)
	}
	return head
}

// read decodes a record from a stored head. It reports false if the head belongs to a response instead.
func (v *varyRecord) read(head []byte) bool {
	if len(head) < 4 || head[0] != headVary {
		return false
	}
	n := int(binary.LittleEndian.Uint16(head[2:]))
	if len(head) < 4+n {
		return false
	}
	v.composed = head[1] != 0
	v.names = append(v.names, head[4:4+n]...)
	for rest := head[4+n:]; len(rest) >= 8 && len(v.hashes) < MaxVariants; rest = rest[8:] {
		v.hashes = append(v.hashes, binary.LittleEndian.Uint64(rest))
	}
	return true
}

// appendValues appends the field names, followed by their values in a request.
func (v *varyRecord) appendValues(dst []byte, fields l7.Header) []byte {
	dst = append(append(dst, v.names...), '\n')
	return httpcache.AppendVariant(dst, unsafe.String(unsafe.SliceData(v.names), len(v.names)), fields)
}

// setNames adds field names to the record. If any name is new, it clears the record's hashes. It reports false if there
// are too many names.
func (v *varyRecord) setNames(names string) bool {
	all, ok := httpcache.MergeVary(string(v.names), names)
	if !ok {
		return false
	}
	if all != string(v.names) {
		*v = varyRecord{names: []byte(all)}
	}
	for name := range strings.SplitSeq(all, ",") {
		v.composed = v.composed || isComposedField(name)
	}
	return true
}

// varyNames returns the names of the request fields that select a variant of a response. These are the names in Vary,
// with two changes:
//   - Accept-Encoding is added if the response is compressed, because not every client can decode it.
//   - Fields such as Host and Range are left out. They are already in the key, or the cache evaluates them itself.
func varyNames(fields []l7.Field) (string, bool) {
	names, ok := httpcache.VaryNames(fields)
	if coding := l7.Header(fields).Get("content-encoding"); ok && coding != "" && !httpfield.EqualFold(coding, "identity") {
		names, ok = httpcache.MergeVary(names, "accept-encoding")
	}
	if !ok || names == "" {
		return "", ok
	}
	kept := slices.DeleteFunc(strings.Split(names, ","), func(name string) bool {
		switch name {
		case "host", "range", "if-range", "if-none-match", "if-modified-since", "cache-control", "pragma":
			return true
		}
		return false
	})
	return strings.Join(kept, ","), true
}
