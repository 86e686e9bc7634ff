package h2

import "errors"

// Section validates the header fields of HTTP/3 requests, which follow the same rules as in HTTP/2 (RFC 9114, sections
// 4.2 and 4.3). The decoder calls Add for each field of a header or trailer section.
type Section struct {
	config *Config
	block  block
}

// NewSection returns a Section with the limits of a Config.
func NewSection(c Config) *Section { return &Section{config: c.withDefaults()} }

// Begin starts a header section, or a trailer section.
func (s *Section) Begin(trailers bool) {
	s.block.reset()
	if trailers {
		s.block.kind = blockTrailers
	}
}

// Add checks and stores a field. It returns false if the section is so large that the rest
// need not be decoded.
func (s *Section) Add(name, value string) bool {
	s.block.add(name, value, s.config)
	return !s.block.bomb
}

// End checks the section as a whole. If end is set, the request has no body. The Head and its Fields are valid until
// the next Begin, and its strings stay valid after that. After an error, the Head holds as much as was parsed.
func (s *Section) End(end bool) (*Head, error) {
	s.block.end = end
	s.block.complete(s.config)
	if s.block.kind == blockHead {
		s.block.head.JoinCookies(nil)
	}
	if s.block.problem != "" {
		return &s.block.head, errors.New(s.block.problem)
	}
	return &s.block.head, nil
}

// Clear forgets the last section, whose Head becomes invalid.
func (s *Section) Clear() { s.block.reset() }

// Cost returns how many resets the section counts as. An oversized section counts because decoding it is wasted work.
func (s *Section) Cost() int { return s.block.cost() }

// LowerName returns a field name in lower case. It allocates nothing for common names.
func LowerName(name string) string {
	if k := lookup(name); k != nil {
		return k.name
	}
	return lower(name)
}
