package h2

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/structured"
)

// Priority is the priority of an HTTP/2 or HTTP/3 response (RFC 9218).
//
// A request that states no priority gets the zero value, which means urgency 3 and incremental. This differs from the
// RFC, whose default is not incremental. With that default, responses would be sent one after another, and one long
// gRPC call would delay all later ones.
type Priority struct {
	offset     int8 // the urgency minus defaultUrgency
	sequential bool

	// A parameter is fixed if the response's Priority header has set it. The client cannot change a fixed parameter.
	fixedUrgency, fixedIncremental bool
}

const (
	defaultUrgency = 3
	maxUrgency     = 7
)

// Urgency returns 0 for the most urgent responses, and 7 for the least urgent ones.
func (p Priority) Urgency() int8 { return defaultUrgency + p.offset }

// Incremental reports whether the response is interleaved with other responses of the same urgency.
func (p Priority) Incremental() bool { return !p.sequential }

// ParsePriority parses a client's priority signal. Parameters that are missing or out of range get the RFC's defaults.
// It returns the zero value and false if the syntax is invalid.
func ParsePriority(value string) (Priority, bool) {
	p, valid := parseParameters(value)
	return Priority{offset: p.offset, sequential: p.sequential}, valid
}

// parseParameters parses a Priority header value. In the result, fixedUrgency and fixedIncremental show which
// parameters the value contained.
func parseParameters(value string) (Priority, bool) {
	p := Priority{sequential: true}
	valid := structured.ParseDictionary(value, func(key string, v structured.Value) {
		switch key {
		case "u":
			p.offset, p.fixedUrgency = 0, v.Kind == structured.Integer && 0 <= v.Number && v.Number <= maxUrgency
			if p.fixedUrgency {
				p.offset = int8(v.Number) - defaultUrgency
			}
		case "i":
			p.fixedIncremental = v.Kind == structured.Boolean
			p.sequential = !p.fixedIncremental || v.Number == 0
		}
	})
	if !valid {
		return Priority{}, false
	}
	return p, true
}

// Priority returns the priority that the request's header fields signal.
func (h *Head) Priority() Priority {
	var room [2]string
	lines := room[:0]
	for i := range h.Fields {
		if f := &h.Fields[i]; f.Name == "priority" {
			lines = append(lines, f.Value)
		}
	}
	if len(lines) == 0 {
		return Priority{}
	}
	p, _ := ParsePriority(strings.Join(lines, ","))
	return p
}

// Updated applies a new priority from the client to p, and returns the result. Parameters that the response has set
// stay unchanged.
func (p Priority) Updated(signal Priority) Priority {
	if !p.fixedUrgency {
		p.offset = signal.offset
	}
	if !p.fixedIncremental {
		p.sequential = signal.sequential
	}
	return p
}

// BesideExpired returns the default priority if p is less urgent than the default, and otherwise p. It applies to all
// streams of a connection once ExpirePriorities has reset a long download to the default.
//
// For example, a client gives a download urgency 7, and an image the more urgent 5. Later the download is reset to 3.
// The image must move to 3 as well, or the download would overtake it.
func (p Priority) BesideExpired() Priority {
	if p.Urgency() > defaultUrgency {
		return Priority{}
	}
	return p
}

// Overridden returns p with the parameters from a response's Priority header applied. Other parameters stay as they are
// (RFC 9218, section 8).
func (p Priority) Overridden(value string) Priority {
	set, _ := parseParameters(value)
	set = set.Updated(p)
	set.fixedUrgency = set.fixedUrgency || p.fixedUrgency
	set.fixedIncremental = set.fixedIncremental || p.fixedIncremental
	return set
}

// EarlyPriorities keeps the last 128 PRIORITY_UPDATE frames that arrived before their requests. Such a frame overrides
// the request's Priority header (RFC 9218, section 7). The zero value is empty, and Take may be called on nil.
type EarlyPriorities struct{ updates []earlyPriority }

const maxEarlyPriorities = 128

type earlyPriority struct {
	id       uint64
	priority Priority
}

// Put stores the priority of a stream.
func (e *EarlyPriorities) Put(id uint64, p Priority) {
	e.remove(id)
	if len(e.updates) == maxEarlyPriorities {
		e.remove(e.updates[0].id)
	}
	e.updates = append(e.updates, earlyPriority{id, p})
}

// Take returns the initial priority for the request h on a stream: an early update if there is one, or else the
// priority in the request's header.
func (e *EarlyPriorities) Take(id uint64, h *Head) Priority {
	if p, found := e.remove(id); found {
		return p
	}
	return h.Priority()
}

func (e *EarlyPriorities) all() []earlyPriority {
	if e == nil {
		return nil
	}
	return e.updates
}

func (e *EarlyPriorities) remove(id uint64) (_ Priority, found bool) {
	for i, u := range e.all() {
		if u.id == id {
			e.updates = slices.Delete(e.updates, i, i+1)
			return u.priority, true
		}
	}
	return Priority{}, false
}

// onPriorityUpdate handles the frame of RFC 9218, section 7.1.
func (c *Conn) onPriorityUpdate(f frame, p []byte) {
	switch {
	case f.id != 0 || c.config.Client:
		c.fail(ProtocolError, "PRIORITY_UPDATE on a stream or from a server")
		return
	case len(p) < 4:
		c.fail(FrameSizeError, "PRIORITY_UPDATE under 4 bytes")
		return
	}
	id := binary.BigEndian.Uint32(p) & maxWindow
	signal, valid := ParsePriority(string(p[4:]))
	switch s := c.streams.get(id); {
	case id&1 == 0:
		c.fail(ProtocolError, "PRIORITY_UPDATE for an even stream")
	case !valid:
	case s != nil:
		c.SetPriority(s, s.priority.Updated(signal))
	case c.idle(id):
		c.putEarlyPriority(id, signal)
	}
}

func (c *Conn) putEarlyPriority(id uint32, p Priority) {
	if c.earlyPriorities == nil {
		c.earlyPriorities = new(EarlyPriorities)
	}
	c.earlyPriorities.Put(uint64(id), p)
}

// Priority returns the priority of the output of s.
func (s *Stream) Priority() Priority { return s.priority }

// SetPriority changes the priority with which s sends its data, including data that is already queued. The owner need
// not call it for priorities that the client sends, because the Conn handles those.
func (c *Conn) SetPriority(s *Stream, p Priority) {
	if c.hasExpired {
		p = p.BesideExpired()
	}
	if !c.equalShares {
		s.priority = p
		c.prioritized = c.prioritized || p != Priority{}
	}
}

// ExpirePriorities resets long downloads to the default priority, even if a backend set their priority. A stream is a
// long download if it was opened before the given time, and has more than ShortOutput bytes queued. The second
// condition excludes event streams, which last long but delay no other streams.
func (c *Conn) ExpirePriorities(before Now) {
	c.hasExpired = false
	for s := range c.streams.all() {
		if s.openedAt < before && s.queue.size > ShortOutput {
			s.priority, c.hasExpired = Priority{}, true
		}
	}
	if c.hasExpired {
		for s := range c.streams.all() {
			s.priority = s.priority.BesideExpired()
		}
	}
}

// IgnorePriorities gives all later streams equal shares. That suits a peer that carries the requests of many clients
// (RFC 9218, section 13.1).
func (c *Conn) IgnorePriorities() { c.equalShares = true }
