package httpcache

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h1"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
)

// Part is the range of a body that a 206 carries.
type Part struct {
	ByteRange
	Total int64 // bytes of the whole body
}

// StorePart is like Store, for a 206 response. The returned Object describes the whole response, with status 200. Use
// AppendStoredPart to get the matching fields.
//
// The 206 must have a strong validator, to prove that later parts belong to the same version (RFC 9111 section 3.4). It
// must also state the body's total length. Otherwise StorePart returns the reason Range.
func (p *Policy) StorePart(q *Request, r *Response) (o Object, part Part, reason Reason) {
	part, ok := r.part()
	if !ok {
		return o, part, Range
	}
	// A server should compress the whole body and then cut out the range, but some do it the other way round. The check
	// above catches them, because the length then disagrees with Content-Range. That check needs a known length, so
	// refuse a compressed part without one.
	if _, encoded := lookup(r.Fields, "content-encoding"); encoded && r.Length < 0 {
		return o, part, Range
	}
	whole := *r
	whole.Status, whole.Length = 200, part.Total
	o, reason = p.Store(q, &whole)
	if reason == None && o.validator(r.Fields) == "" {
		reason = Range
	}
	return o, part, reason
}

// part returns the range that a response carries. It reports false unless the response is a 206 whose Content-Range
// agrees with its length.
func (r *Response) part() (Part, bool) {
	text, _ := lookup(r.Fields, "content-range")
	part, ok := parseContentRange(text)
	lengthAgrees := r.Length < 0 || r.Length == part.Length
	return part, ok && r.Status == 206 && lengthAgrees
}

// AppendStoredPart appends the fields to store for a 206. It works like AppendStored, but drops Content-Range and adds
// Accept-Ranges, since the backend evidently supports ranges.
func AppendStoredPart(dst, fields []h1.Field, received time.Time) []h1.Field {
	from := len(dst)
	dst = AppendStored(dst, fields, received)
	kept := dst[:from]
	for _, f := range dst[from:] {
		if !equalFold(f.Name, "content-range") && !equalFold(f.Name, "accept-ranges") {
			kept = append(kept, f)
		}
	}
	return append(kept, h1.Field{Name: "Accept-Ranges", Value: "bytes"})
}

// AppendFetchPart appends the fields of the backend request for a part of a stored response. They include If-Range, so
// a backend that has a newer version sends the whole new body (RFC 9110 section 13.1.5). stored is nil when the first
// part is fetched.
func (o *Object) AppendFetchPart(dst []h1.Field, q *Request, stored []h1.Field, part ByteRange) []h1.Field {
	dst = AppendFetch(dst, q, nil)
	text := append(strconv.AppendInt([]byte("bytes="), part.Offset, 10), '-')
	text = strconv.AppendInt(text, part.Offset+part.Length-1, 10)
	dst = append(dst, h1.Field{Name: "Range", Value: string(text)})
	if v := o.validator(stored); v != "" {
		dst = append(dst, h1.Field{Name: "If-Range", Value: v})
	}
	return dst
}

// HasPart reports whether the 206 response r carries the wanted range of the stored response. It returns false if r
// belongs to another version, or gives a different total length.
func (o *Object) HasPart(stored []h1.Field, total int64, r *Response, want ByteRange) bool {
	if part, ok := r.part(); !ok || part != (Part{want, total}) {
		return false
	}
	before, _ := lookup(stored, "content-encoding")
	if now, _ := lookup(r.Fields, "content-encoding"); now != before {
		return false
	}
	v := o.validator(stored)
	if strings.HasPrefix(v, `"`) {
		etag, _ := lookup(r.Fields, "etag")
		return etag == v
	}
	// Accept a missing Last-Modified, because a response to If-Range may omit it (RFC 9110 section 15.3.7).
	modified, present := lookup(r.Fields, "last-modified")
	return v != "" && (modified == v || !present)
}

// Combinable reports whether parts of the stored response can be fetched later: it has a
// strong validator.
func (o *Object) Combinable(stored []h1.Field) bool { return o.validator(stored) != "" }

// SameBody reports whether strong validators prove that another response to the same request has the
// same body as the stored one.
func (o *Object) SameBody(stored []h1.Field, other *Object, fields []h1.Field) bool {
	before, _ := lookup(stored, "content-encoding")
	now, _ := lookup(fields, "content-encoding")
	v := o.validator(stored)
	sameVersion := v != "" && v == other.validator(fields)
	return sameVersion && before == now && o.Status == other.Status
}

// SameDescription reports whether the stored head may be sent with the other response's body. Without a strong
// validator, all fields but the dates must be equal, because any of them may hold a nonce or a signature for the body.
// With one, it is enough that the validators, digests and Content-* fields are.
func (o *Object) SameDescription(stored []h1.Field, other *Object, fields []h1.Field) bool {
	matters := func(name string) bool { return name != "date" && name != "expires" }
	if o.Combinable(stored) {
		matters = identifiesContent
	}
	return o.Status == other.Status && slices.Equal(sortedFields(stored, matters), sortedFields(fields, matters))
}

func identifiesContent(name string) bool {
	isValidator := name == "etag" || name == "last-modified"
	return isValidator || strings.HasSuffix(name, "digest") || strings.HasPrefix(name, "content-")
}

// sortedFields returns the wanted fields in the order of their names, which it puts in lower case.
func sortedFields(fields []h1.Field, wanted func(name string) bool) (all []h1.Field) {
	for _, f := range fields {
		if name := strings.ToLower(f.Name); wanted(name) {
			all = append(all, h1.Field{Name: name, Value: f.Value})
		}
	}
	slices.SortStableFunc(all, func(a, b h1.Field) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// FirstByte returns the place in the body at which the first range of the request begins.
// It is 0 for ranges that count from the end, since the length is not known yet.
func (q *Request) FirstByte() int64 {
	text, _ := lookup(q.Fields, "range")
	_, text, _ = strings.Cut(text, "=")
	first, _, _ := strings.Cut(text, "-")
	offset, _ := parsePosition(trimSpace(first))
	return offset
}

// validator returns the strong validator of a stored response, or "". If the response has an ETag, only the ETag is
// considered, so a weak one gives "". So does a tag such as "a-gzip", since a compressor's output may differ each time.
//
// Without an ETag, Last-Modified is used if it is at least a second before Date (RFC 9110 section 8.8.2.2). But that
// date describes a file, and proves nothing if the server transformed the file's bytes. So the body must be
// uncompressed. The server must also offer ranges for it, which is a sign that it sends the file unchanged.
func (o *Object) validator(stored []h1.Field) string {
	if etag, ok := lookup(stored, "etag"); ok {
		coding, isCoded := lookup(stored, "content-encoding")
		isFromCompressor := isCoded && httpfield.TagHasCoding(etag, coding)
		if strings.HasPrefix(etag, `"`) && !isFromCompressor {
			return etag
		}
		return ""
	}
	ranges, _ := lookup(stored, "accept-ranges")
	_, part := lookup(stored, "content-range")
	offersRanges := part || equalFold(ranges, "bytes")
	if !offersRanges || !o.hasStrongDate(stored) {
		return ""
	}
	modified, _ := lookup(stored, "last-modified")
	return modified
}

// parseContentRange reads a Content-Range with a known total length.
func parseContentRange(s string) (p Part, ok bool) {
	const unit = "bytes "
	if len(s) < len(unit) || !equalFold(s[:len(unit)], unit) {
		return p, false
	}
	positions, total, _ := strings.Cut(s[len(unit):], "/")
	from, to, _ := strings.Cut(positions, "-")
	first, okFirst := parsePosition(from)
	last, okLast := parsePosition(to)
	length, okLength := parsePosition(total)
	hasNumbers := okFirst && okLast && okLength
	isWithinBody := first <= last && last < length
	if !hasNumbers || !isWithinBody {
		return p, false
	}
	return Part{ByteRange{first, last - first + 1}, length}, true
}

// isEncoded reports whether a body has a content coding.
func isEncoded(fields []h1.Field) bool {
	coding, ok := lookup(fields, "content-encoding")
	return ok && !equalFold(coding, "identity")
}
