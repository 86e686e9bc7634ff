package gossip

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// A value travels as JSON, and a large value is split into chunks. The chunks arrive separately, so a reader may hold
// some from an old value and some from a new one. A chunked value therefore begins with its length and CRC-32, which
// let the reader detect such a mix.
const (
	headerSize = 8
	maxJSON    = 16 << 20 // bytes; bounds the decompression
)

var errIncomplete = errors.New("a chunk is missing")

func (s Spec) encode(value any) ([]byte, error) {
	body, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	if len(body) > maxJSON {
		return nil, fmt.Errorf("the value has %d bytes of JSON; the limit is %d", len(body), maxJSON)
	}
	if s.Compressed {
		var b bytes.Buffer
		w := gzip.NewWriter(&b)
		_, err := w.Write(body)
		if err := errors.Join(err, w.Close()); err != nil {
			return nil, err
		}
		body = b.Bytes()
	}
	if s.Chunks > 0 {
		header := binary.BigEndian.AppendUint32(nil, uint32(len(body)))
		body = append(binary.BigEndian.AppendUint32(header, crc32.ChecksumIEEE(body)), body...)
	}
	if limit := s.records() * MaxRecordSize; len(body) > limit {
		return nil, fmt.Errorf("the value has %d bytes; the limit is %d", len(body), limit)
	}
	return body, nil
}

func (s Spec) decode(body []byte, value any) error {
	if s.Chunks > 0 {
		if len(body) < headerSize {
			return errIncomplete
		}
		size, sum, rest := binary.BigEndian.Uint32(body), binary.BigEndian.Uint32(body[4:]), body[headerSize:]
		if size > uint32(len(rest)) || crc32.ChecksumIEEE(rest[:size]) != sum {
			return errIncomplete
		}
		body = rest[:size] // a chunk of an earlier, longer value may follow
	}
	if s.Compressed {
		r, err := gzip.NewReader(bytes.NewReader(body))
		if err != nil {
			return err
		}
		if body, err = io.ReadAll(io.LimitReader(r, maxJSON)); err != nil {
			return err
		}
	}
	return json.Unmarshal(body, value)
}

// Hashes is a list of hashes with a compact encoding. Each hash takes 11 bytes, half as much as a JSON number.
type Hashes []uint64

// MarshalText returns base64 of the hashes in network byte order.
func (h Hashes) MarshalText() ([]byte, error) {
	raw, err := binary.Append(nil, binary.BigEndian, []uint64(h))
	return base64.StdEncoding.AppendEncode(nil, raw), err
}

// UnmarshalText is the inverse of MarshalText.
func (h *Hashes) UnmarshalText(text []byte) error {
	raw, err := base64.StdEncoding.AppendDecode(nil, text)
	if err != nil {
		return err
	}
	*h = make(Hashes, len(raw)/8)
	_, err = binary.Decode(raw, binary.BigEndian, []uint64(*h))
	return err
}
