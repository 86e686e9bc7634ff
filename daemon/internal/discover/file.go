package discover

import (
	"bytes"
	"context"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
)

// Limits of files.
const (
	fileEvery  = time.Second
	fileSettle = 200 * time.Millisecond
	maxFile    = 4 << 20
)

// file is a source that reads a list of backends from a file. Changes are detected by comparing contents, because the
// file may be rewritten in place, be replaced, or be a symbolic link that changes. New content takes effect only when
// two consecutive reads agree, because a program may still be writing.
type file struct {
	path string

	text    []byte // the file content that file.answer was parsed from
	pending []byte // new content that is waiting for a second, identical read; otherwise nil
	answer  Answer
	known   bool // text and answer are set
}

// Find reads the file.
func (f *file) Find(context.Context) (Answer, error) {
	text, err := datadir.ReadBounded(f.path, maxFile)
	switch {
	case err != nil:
		return Answer{}, err
	case f.known && bytes.Equal(text, f.text):
		f.pending = nil
		return f.answer, nil
	case f.known && (f.pending == nil || !bytes.Equal(text, f.pending)):
		f.pending = text
		last := f.answer
		last.Good = fileSettle
		return last, nil
	}
	found, err := parseBackends(f.path, text)
	if err != nil {
		return Answer{}, err
	}
	found.Good = fileEvery
	f.text, f.pending, f.answer, f.known = text, nil, found, true
	return f.answer, nil
}
