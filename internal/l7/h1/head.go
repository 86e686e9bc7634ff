package h1

import "unsafe"

const (
	defaultHead   = 64 << 10
	defaultURI    = 16 << 10
	defaultFields = 100
)

func (l *Limits) head() int   { return orDefault(l.Head, defaultHead) }
func (l *Limits) uri() int    { return orDefault(l.URI, defaultURI) }
func (l *Limits) fields() int { return orDefault(l.Fields, defaultFields) }

// keeps reports whether a name with an underscore is kept.
func (l *Limits) keeps(name string) bool { return l.Keep != nil && l.Keep(name) }

func orDefault(n, d int) int {
	if n <= 0 {
		return d
	}
	return n
}

// section is the parser's state within a head or a trailer section.
//
// The parser accepts or rejects a line only when the line's end, or another control character, has arrived. So the
// result does not depend on how the input is split, and each byte is examined a bounded number of times.
type section struct {
	line          int   // offset in the buffer at which the current line starts
	searched      int   // offset at which the search for the line's end resumes
	lines         int   // field lines so far
	base          *byte // buffer that the strings point into
	baseLen       int   // length of that buffer
	firstLineDone bool  // the request line or status line is parsed
	finished      bool  // the section is complete or rejected, so the next call begins another

	// For responses only.
	irregular   bool // the line has control characters or continuation lines
	lineSkipped bool // a line that is not a field was skipped
}

// event is the result of a parser step.
type event uint8

const (
	needMore event = iota
	fieldLine
	endOfSection
	refused
)

// hasLineEnd keeps the parser from parsing an incomplete line over and over. For a new line, it always returns true.
// Once the line has proved incomplete, it reports whether a line ending or another control character has arrived since.
func (s *section) hasLineEnd(buf []byte) bool {
	if s.searched <= s.line {
		return true
	}
	i := textEnd(buf, s.searched)
	s.searched = i
	return i < len(buf) && !(buf[i] == '\r' && i+1 == len(buf))
}

// waitFrom stores where to continue the search for the end of the line.
func (s *section) waitFrom(i int) event {
	s.searched = i
	return needMore
}

// checkLine rejects a line that the caller could not parse, normally with the given reason. If the line contains a
// stray control character, such as a bare LF, checkLine reports that instead. If the line is still incomplete, it
// returns needMore.
func (s *section) checkLine(buf []byte, reason *Error) (event, *Error) {
	i := textEnd(buf, s.line)
	switch {
	case i == len(buf):
		return s.waitFrom(i), nil
	case buf[i] == '\n':
		return refused, errBareLF
	case buf[i] != '\r':
		return refused, errControl
	case i+1 == len(buf):
		return s.waitFrom(i), nil
	case buf[i+1] != '\n':
		return refused, errBareCR
	}
	return refused, reason
}

// next parses one field line of a request. underscore reports that the name contains one.
func (s *section) next(buf []byte, f *Field) (ev event, underscore bool, err *Error) {
	if !s.hasLineEnd(buf) {
		return needMore, false, nil
	}
	i := s.line
	var seen uint8
	for i < len(buf) {
		c := class[buf[i]]
		if c&inToken == 0 {
			break
		}
		seen |= c
		i++
	}
	nameEnd := i
	if i == s.line || i >= len(buf) || buf[i] != ':' {
		ev, err = s.notField(buf, i)
		return ev, false, err
	}
	i++
	for i < len(buf) && isBlank(buf[i]) {
		i++
	}
	value := i
	i = textEnd(buf, i)
	if i+1 >= len(buf) || buf[i] != '\r' || buf[i+1] != '\n' {
		ev, err = s.checkLine(buf, nil)
		return ev, false, err
	}
	end := i
	for end > value && isBlank(buf[end-1]) {
		end--
	}
	f.Name, f.Value = view(buf[s.line:nameEnd]), view(buf[value:end])
	s.line = i + 2
	s.lines++
	return fieldLine, seen&isUnderscore != 0, nil
}

// notField handles a line that does not begin with "name:". An empty line ends the section, and any other such line is
// an error. i is the offset of the line's first byte that cannot be part of a name.
func (s *section) notField(buf []byte, i int) (event, *Error) {
	reason := errNoColon
	if i > s.line {
		if i < len(buf) && isBlank(buf[i]) {
			reason = errNameSpace
		}
		return s.checkLine(buf, reason)
	}
	if i >= len(buf) {
		return s.waitFrom(i), nil
	}
	switch {
	case buf[i] == '\r':
		if i+1 == len(buf) {
			return s.waitFrom(i), nil
		}
		if buf[i+1] == '\n' {
			s.line = i + 2
			return endOfSection, nil
		}
	case buf[i] == ':':
		reason = errNameEmpty
	case isBlank(buf[i]):
		reason = errFold
	}
	return s.checkLine(buf, reason)
}

// rebaser returns a function that converts a string in the previous buffer to the same string in buf. It returns nil if
// the buffer has not moved.
func (s *section) rebaser(buf []byte) func(string) string {
	old, now, held := s.base, unsafe.SliceData(buf), uintptr(s.baseLen)
	s.base, s.baseLen = now, len(buf)
	if old == nil || old == now {
		return nil
	}
	return func(v string) string {
		if len(v) == 0 {
			return ""
		}
		offset := uintptr(unsafe.Pointer(unsafe.StringData(v))) - uintptr(unsafe.Pointer(old))
		if offset >= held {
			return v // not a part of the buffer
		}
		return view(buf[offset : offset+uintptr(len(v))])
	}
}
