package rig

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
)

// noise is the source of all bodies.
var noise = func() []byte {
	b := make([]byte, 64<<10)
	random := rand.NewChaCha8([32]byte{1})
	random.Read(b)
	return append(b, b...)
}()

// ErrWrong reports a response that does not belong to its request.
var ErrWrong = errors.New("wrong")

// Pattern is the body of a number. All bodies differ.
type Pattern struct {
	ID   uint64
	Size int
	at   int // number of bytes read
}

func (p *Pattern) Read(b []byte) (int, error) {
	if p.at >= p.Size {
		return 0, io.EOF
	}
	n := copy(b[:min(len(b), p.Size-p.at)], p.rest())
	p.at += n
	return n, nil
}

// rest returns at least one byte of the body from p.at on.
func (p *Pattern) rest() []byte {
	name := fmt.Appendf(nil, "[%d,%d]", p.ID, p.Size)
	if p.at < len(name) {
		return name[p.at:]
	}
	half := uint64(len(noise) / 2)
	from := (p.ID*7919 + uint64(p.at)) % half
	return noise[from : from+half]
}

// Check reads r to its end. It returns ErrWrong if the content is not the pattern, and errors
// of r unchanged.
func (p *Pattern) Check(r io.Reader, b []byte) error {
	for {
		n, err := r.Read(b)
		if !p.skip(b[:n]) {
			return fmt.Errorf("%w: byte %d or so of the body of %d", ErrWrong, p.at, p.ID)
		}
		switch {
		case err == io.EOF && p.at < p.Size:
			return fmt.Errorf("%w: %d bytes of %d look like the whole body of %d", ErrWrong, p.at, p.Size, p.ID)
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		}
	}
}

// skip reports whether the next bytes of the body are these.
func (p *Pattern) skip(b []byte) bool {
	for len(b) > 0 {
		want := p.rest()
		n := min(len(b), len(want), p.Size-p.at)
		if n <= 0 || !bytes.Equal(b[:n], want[:n]) {
			return false
		}
		p.at, b = p.at+n, b[n:]
	}
	return true
}
