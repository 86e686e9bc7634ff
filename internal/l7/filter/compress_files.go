package filter

import (
	"bytes"
	"slices"

	"github.com/cirque-lb/lb/l7"
)

// The methods of stock.Compression for folders.

func (z *compressor) Covers(mediaType string, size int64) bool {
	return size >= max(1, z.min) && z.hasType(mediaType)
}

func (z *compressor) CodingFor(h l7.Header) string {
	if c := z.selectCoding(h); c != nil && !noTransform(h) {
		return c.name
	}
	return ""
}

func (z *compressor) Encode(name string, p []byte) ([]byte, error) {
	s := z.codings[slices.IndexFunc(z.codings, func(c *coding) bool { return c.name == name })].open(false)
	defer s.release()
	out, err := s.compress(p, true)
	return bytes.Clone(out), err
}
