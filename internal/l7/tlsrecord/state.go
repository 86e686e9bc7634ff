package tlsrecord

import (
	"crypto/fips140"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
)

// State is a Layer on its way to another process. It is secret, and fmt and slog print none of it.
type State struct {
	Version uint16 `json:"version"`
	Suite   uint16 `json:"suite"`
	Client  bool   `json:"client,omitempty"` // this side began the handshake
	In      Keys   `json:"in"`
	Out     Keys   `json:"out"`

	UpdateDue bool   `json:"update_due,omitempty"` // the peer has requested a KeyUpdate
	Message   []byte `json:"message,omitempty"`    // the header of an incomplete handshake message, or its beginning
	Skip      uint32 `json:"skip,omitempty"`       // bytes of a session ticket that are still to come
	Useless   uint8  `json:"useless,omitempty"`    // consecutive records and messages without application data
}

// Keys is the state of one direction.
type Keys struct {
	Secret   []byte `json:"secret"`             // TLS 1.3: the traffic secret; TLS 1.2: the key, then the IV
	Sequence uint64 `json:"sequence,omitempty"` // sequence number of the next record
}

const redacted = "(TLS keys)"

func (Keys) Format(f fmt.State, _ rune)   { _, _ = io.WriteString(f, redacted) }
func (Keys) LogValue() slog.Value         { return slog.StringValue(redacted) }
func (State) LogValue() slog.Value        { return slog.StringValue(redacted) }
func (*Layer) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, redacted) }

// Detach returns the state and destroys l: sealing or opening with it panics.
func (l *Layer) Detach() State {
	n := l.suite.secretSize()
	s := State{
		Version: l.suite.version(), Suite: l.suite.id, Client: l.client,
		In:        Keys{slices.Clone(l.in.secret[:n]), l.in.sequence},
		Out:       Keys{slices.Clone(l.out.secret[:n]), l.out.sequence},
		UpdateDue: l.updateDue, Message: append([]byte(nil), l.message[:l.messageSize]...), Skip: l.skip, Useless: l.useless,
	}
	*l = Layer{}
	return s
}

// maxSequence bounds the sequence numbers in a State. It leaves so much room that they can never wrap around.
const maxSequence = 1 << 63

// Check reports whether Attach accepts s.
func (s *State) Check() error {
	suite := findSuite(s.Version, s.Suite)
	switch {
	case fips140.Enabled():
		return errors.New("records cannot be taken over in FIPS mode")
	case suite == nil:
		return fmt.Errorf("unknown cipher suite %#04x for version %#04x", s.Suite, s.Version)
	case !s.In.fit(suite), !s.Out.fit(suite), slices.Equal(s.In.Secret, s.Out.Secret):
		return errors.New("keys are invalid, or were attached before")
	case s.Useless > maxUseless:
		return errors.New("too many records without data")
	case !suite.tls13 && (s.UpdateDue || len(s.Message) > 0 || s.Skip > 0):
		return errors.New("TLS 1.2 has no messages after the handshake")
	case len(s.Message) >= messageHeaderSize && !slices.Equal(s.Message, keyUpdateHeader[:]),
		s.Skip > 0 && (!s.Client || len(s.Message) > 0 || s.Skip > maxTicketSize):
		return errors.New("invalid position in a handshake message")
	}
	return nil
}

func (k Keys) fit(s *suite) bool {
	return len(k.Secret) == s.secretSize() && slices.Max(k.Secret) > 0 && k.Sequence < maxSequence
}

// Attach builds a Layer from s. It wipes the secrets in s, so that no second Layer can be built with the same keys.
func Attach(s *State) (*Layer, error) {
	if err := s.Check(); err != nil {
		return nil, err
	}
	l := &Layer{suite: findSuite(s.Version, s.Suite), client: s.Client, updateDue: s.UpdateDue, skip: s.Skip, useless: s.Useless}
	l.messageSize = uint8(copy(l.message[:], s.Message))
	l.in.sequence, l.out.sequence = s.In.Sequence, s.Out.Sequence
	copy(l.in.secret[:], s.In.Secret)
	copy(l.out.secret[:], s.Out.Secret)
	clear(s.In.Secret)
	clear(s.Out.Secret)
	return l, nil
}
