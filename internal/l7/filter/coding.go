package filter

import (
	"bytes"
	"io"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
)

// encoder is the common interface of the gzip, brotli and zstd writers.
type encoder interface {
	io.Writer
	Flush() error
	Close() error
	Reset(io.Writer)
}

// The levels are fast enough to run on the event loop. Measured with source code on one
// core:
//
//	level      speed     output  memory
//	zstd 2     116 MB/s  26.8 %  2.1 MiB
//	brotli 3    50 MB/s  26.6 %  1.3 MiB
//	brotli 5    30 MB/s  23.9 %
//	gzip 1     200 MB/s  32.0 %
//	gzip 5     110 MB/s  27.3 %  1.0 MiB
//
// zstd runs at level 1, which needs three quarters of the time and half of the memory of level 2, for 7 % more bytes.
const (
	gzipLevel   = 5
	brotliLevel = 3
	windowBits  = 18 // 256 KiB for brotli and zstd; their defaults of 4 and 8 MiB per response are too much
)

func newCoding(name string) *coding {
	c := &coding{name: name}
	switch name {
	case "gzip":
		c.newEncoder = func() encoder {
			w, err := gzip.NewWriterLevel(nil, gzipLevel)
			if err != nil {
				panic(err) // cannot happen, because the level is a valid constant
			}
			return w
		}
	case "br":
		c.newEncoder = func() encoder {
			return brotli.NewWriterOptions(nil, brotli.WriterOptions{Quality: brotliLevel, LGWin: windowBits})
		}
	case "zstd":
		c.newEncoder = func() encoder {
			// With a concurrency of one the writer starts no goroutine.
			w, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest),
				zstd.WithWindowSize(1<<windowBits), zstd.WithLowerEncoderMem(true))
			if err != nil {
				panic(err)
			}
			return w
		}
	}
	return c
}

// stream compresses one response.
type stream struct {
	coding  *coding
	enc     encoder
	out     bytes.Buffer
	flushes bool // the body may be a stream, which must not wait for a whole block
	// needsFlush is set if flushes is, and the encoder has got input since the last flush.
	needsFlush bool
}

func (c *coding) open(flushes bool) *stream {
	s, ok := c.streams.Get().(*stream)
	if !ok {
		s = &stream{coding: c, enc: c.newEncoder()}
		s.enc.Reset(&s.out)
	}
	s.flushes, s.needsFlush = flushes, false
	return s
}

// compress feeds p to the encoder and returns any new output, which is valid until the next call. An empty p
// asks for a flush.
func (s *stream) compress(p []byte, end bool) ([]byte, error) {
	s.out.Reset()
	if len(p) > 0 {
		if _, err := s.enc.Write(p); err != nil {
			return nil, err
		}
	}
	var err error
	switch {
	case end:
		err = s.enc.Close()
	case s.needsFlush && len(p) == 0:
		err = s.enc.Flush()
	}
	s.needsFlush = s.flushes && len(p) > 0 && !end
	return s.out.Bytes(), err
}

// release returns the stream to its coding's idle list for reuse. The response need not have ended.
func (s *stream) release() {
	const keep = 256 << 10
	if s.out.Cap() <= keep {
		s.out.Reset()
		s.enc.Reset(&s.out)
		s.coding.streams.Put(s)
	}
}
