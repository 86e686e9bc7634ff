package folder

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"sync/atomic"

	"github.com/cirque-lb/lb/internal/l7/httpcache"
)

// A response must consist of one version of its file. A file that has only grown, such as a log or a recording, still
// holds that version, but its size and time do not tell it from a file that was overwritten by a longer one. Checksums do.

var (
	errChanged = errors.New("the file has changed while it was read; deploy by renaming new files into place")
	errGrown   = fmt.Errorf("%w", errChanged) // the file is longer now, and may have the same beginning
)

// source is an open regular file. Its methods may wait for the disk.
type source struct {
	*os.File
	version
	end checksum // of the last bytes, taken before a download begins; see noteEnd
}

// checksum describes some ranges of a file.
type checksum struct {
	ranges []httpcache.ByteRange
	sum    uint32
}

func (c *checksum) add(p []byte) { c.sum = crc32.Update(c.sum, crc32.IEEETable, p) }

// read fills p, and then checks that all bytes read so far belong to the version that was opened. After errGrown, p is
// filled too.
func (s *source) read(p []byte, offset int64) error {
	if _, err := s.ReadAt(p, offset); errors.Is(err, io.EOF) {
		return errChanged
	} else if err != nil {
		return err
	}
	return s.verify()
}

func (s *source) verify() error {
	info, err := s.Stat()
	if err != nil {
		return err
	}
	now := versionOf(info)
	// The ctime also moves when a deploy unlinks the file or sets its owner, so it counts only where nothing else helps.
	isRewritten := s.hasFixedTime() && now.changed != s.changed && now.links == s.links
	switch {
	case now.size > s.size:
		return errGrown
	case now.size != s.size || now.modified != s.modified || isRewritten:
		return errChanged
	}
	return nil
}

// noteEnd remembers the file's last bytes. A longer replacement with the same beginning would otherwise pass for growth
// if it arrives early in a download, and the client would get it without its end.
func (s *source) noteEnd() error {
	var memory [512]byte
	p := memory[:min(s.size, int64(len(memory)))]
	offset := s.size - int64(len(p))
	if _, err := s.ReadAt(p, offset); errors.Is(err, io.EOF) {
		return errChanged
	} else if err != nil {
		return err
	}
	s.end = checksum{ranges: []httpcache.ByteRange{{Offset: offset, Length: int64(len(p))}}}
	s.end.add(p)
	return nil
}

// finish takes the result of reading a download's last piece, and returns nil if the download is of one version. sent
// describes the earlier pieces, unless the whole file has a checksum. The first download of all bytes provides that, so a
// busy file is summed only once.
func (s *source) finish(err error, whole *atomic.Pointer[checksum], sent checksum, last []byte) error {
	if known := whole.Load(); known != nil {
		sent = *known
	} else {
		sent.add(last)
	}
	if errors.Is(err, errGrown) {
		return s.stillHolds(sent)
	}
	if err == nil && len(sent.ranges) == 1 && sent.ranges[0].Length == s.size {
		whole.CompareAndSwap(nil, &sent)
	}
	return err
}

// stillHolds reads a file that has grown again, and returns errChanged unless it has the bytes that were sent.
func (s *source) stillHolds(sent checksum) error {
	for _, c := range [...]checksum{s.end, sent} {
		sum := crc32.NewIEEE()
		for _, r := range c.ranges {
			if _, err := io.Copy(sum, io.NewSectionReader(s, r.Offset, r.Length)); err != nil {
				return err
			}
		}
		if sum.Sum32() != c.sum {
			return errChanged
		}
	}
	return nil
}
