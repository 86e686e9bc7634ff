package handover

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// Formats is a set of wire formats. Each part of a connection's state, such as TLS or HTTP/2, has its own versioned
// format. The receiver lists the formats that it can read. The sender hands over a group only if all the group's
// formats are on that list.
type Formats uint8

// The formats.
const (
	Group1    Formats = 1 << iota // Group, with ClientH1 and Relay
	TLS1                          // tlsconn.State
	H21                           // ClientH2 and BackendH2
	Exchange1                     // Exchange and Backend

	// Supported are the formats of this build.
	Supported = Group1 | TLS1 | H21 | Exchange1
)

var formatNames = []string{"group/1", "tls/1", "h2/1", "exchange/1"}

// Names returns the names of the formats, for the other process.
func (f Formats) Names() (all []string) {
	for i, name := range formatNames {
		if f.Has(1 << i) {
			all = append(all, name)
		}
	}
	return all
}

// ParseFormats returns the formats that a receiver names, ignoring any that this build does not know. A result of 0
// means that no connection can be handed over.
func ParseFormats(names []string) Formats {
	var f Formats
	for _, name := range names {
		if i := slices.Index(formatNames, name); i >= 0 {
			f |= 1 << i
		}
	}
	if !f.Has(Group1) { // all other formats are nested in Group1
		return 0
	}
	return f
}

// Has reports whether f includes all the given formats.
func (f Formats) Has(these Formats) bool { return f&these == these }

// needs returns the formats that a receiver must support to read g.
func (g *Group) needs() Formats {
	f := Group1
	if slices.ContainsFunc(g.Sockets(), func(s *Socket) bool { return s.TLS != nil }) {
		f |= TLS1
	}
	if slices.ContainsFunc(g.Clients, func(c Client) bool { return c.H2 != nil }) ||
		slices.ContainsFunc(g.Backends, func(b Backend) bool { return b.H2 != nil }) {
		f |= H21
	}
	if len(g.Exchanges) > 0 {
		f |= Exchange1
	}
	return f
}

// envelope wraps one group in a batch. All releases must keep the fields Version, Kind and Sockets.
type envelope[T any] struct {
	Version int    `json:"version"`
	Kind    string `json:"kind"`
	Sockets int    `json:"sockets"`
	Group   T      `json:"group"`

	// Opened holds the time at which each client connection was opened. It is in the envelope because a receiver
	// ignores unknown fields here, but rejects them inside the group.
	Opened []int64 `json:"opened,omitempty"`
}

const (
	envelopeVersion = 1 // receivers reject any other version, so a new format must use a new Kind instead
	kindGroup       = "group"
)

// ErrFormat reports a group that the receiver cannot read.
var ErrFormat = errors.New("the new worker cannot read this kind of connection")

// Encode returns g as JSON. Its argument lists the formats that the receiver can read, and it returns ErrFormat if g
// needs any other. It also fails if the result exceeds MaxEncodedBytes.
func (g *Group) Encode(reads Formats) (text json.RawMessage, err error) {
	err = Contain(func() (err error) {
		text, err = g.encode(reads)
		return err
	})
	if len(text) > MaxEncodedBytes {
		return nil, fmt.Errorf("the state of a group has %d bytes; the limit is %d", len(text), MaxEncodedBytes)
	}
	return text, err
}

func (g *Group) encode(reads Formats) (json.RawMessage, error) {
	if reads.Has(g.needs()) {
		e := envelope[*Group]{Version: envelopeVersion, Kind: kindGroup, Sockets: len(g.Sockets()), Group: g}
		if slices.ContainsFunc(g.Clients, func(c Client) bool { return c.Opened != 0 }) {
			for _, c := range g.Clients {
				e.Opened = append(e.Opened, c.Opened)
			}
		}
		return json.Marshal(e)
	}
	return nil, ErrFormat
}

// Decode parses one group from a batch, and gives it its descriptors from the start of fds. The caller must then call
// Group.Check. An unknown field in the group is an error, because ignoring it would lose state.
//
// The result "sockets" is the number of descriptors that belong to the group. If possible, it is set even after an
// error, so that the caller can skip to the next group's descriptors.
func Decode(text []byte, fds []int) (g *Group, sockets int, err error) {
	var e envelope[json.RawMessage]
	if err := json.Unmarshal(text, &e); err != nil {
		return nil, 0, fmt.Errorf("read a connection: %w", err)
	}
	if e.Sockets < 0 || e.Sockets > len(fds) {
		return nil, len(fds), fmt.Errorf("a connection has %d sockets, but %d are left in its batch", e.Sockets, len(fds))
	}
	err = Contain(func() (err error) {
		switch {
		case e.Version != envelopeVersion:
			err = fmt.Errorf("handover version %d is not supported, only %d", e.Version, envelopeVersion)
		case e.Kind == kindGroup:
			g = new(Group)
			err = decodeStrictly(e.Group, g)
		default:
			err = fmt.Errorf("handover kind %q is not supported, only %q", e.Kind, kindGroup)
		}
		return err
	})
	if err != nil {
		return nil, e.Sockets, err
	}
	all := g.Sockets()
	if len(all) != e.Sockets {
		return nil, e.Sockets, fmt.Errorf("%d descriptors for %d sockets", e.Sockets, len(all))
	}
	for i, s := range all {
		s.FD = fds[i]
	}
	for i := range min(len(e.Opened), len(g.Clients)) {
		g.Clients[i].Opened = e.Opened[i]
	}
	return g, e.Sockets, nil
}

func decodeStrictly(text []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(text))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		return fmt.Errorf("read a connection: %w", err)
	}
	return nil
}
