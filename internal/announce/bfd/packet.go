package bfd

import (
	"errors"
	"time"

	wire "github.com/osrg/gobgp/v4/pkg/packet/bfd"
)

// State is the state of a session (RFC 5880, section 4.1).
type State uint8

// The states of a session. AdminDown is an operator's choice, not a failure.
const (
	AdminDown State = iota
	Down
	Init
	Up
)

func (s State) String() string { return [...]string{"admin down", "down", "init", "up"}[s&3] }

// Diagnostic codes, which say why the session last went down (RFC 5880, section 4.1).
const (
	expired      = 1 // no packet arrived within the detection time
	peerReported = 3 // the peer signalled that the session is down
	adminDown    = 7
)

// Packet is a control packet.
type Packet struct {
	Diagnostic    uint8
	State         State
	Poll, Final   bool
	Multiplier    uint8
	Sender        uint32 // discriminator of the sender
	Receiver      uint32 // discriminator of the receiver; 0 if the sender does not know it yet
	DesiredMinTx  time.Duration
	RequiredMinRx time.Duration // 0 if the sender wants no periodic packets
}

// Encode returns the packet as sent, without authentication and with an echo interval of 0.
func (p Packet) Encode() []byte {
	h := wire.BFDHeader{
		Version: 1, Diagnostic: wire.DiagnosticType(p.Diagnostic), State: wire.StateType(p.State), Poll: p.Poll, Final: p.Final,
		DetectTimeMultiplier: p.Multiplier, MyDiscriminator: p.Sender, YourDiscriminator: p.Receiver,
		DesiredMinTxInterval:  uint32(p.DesiredMinTx.Microseconds()),
		RequiredMinRxInterval: uint32(p.RequiredMinRx.Microseconds()),
	}
	b, _ := h.MarshalBinary() // fails only for a state or diagnostic that the RFC does not define
	return b
}

var errPacket = errors.New("invalid BFD packet")

// Decode parses a control packet and validates it (RFC 5880, section 6.8.6). Checks that depend on the session's state
// are left to Session.Receive.
func Decode(b []byte) (Packet, error) {
	if len(b) > 3 {
		// Cut off any bytes after the stated length. The RFC allows them, but the decoder would reject them.
		b = b[:min(len(b), int(b[3]))]
	}
	var h wire.BFDHeader
	if h.UnmarshalBinary(b) != nil || h.Version != 1 || h.AuthPresent || h.Multipoint || h.DetectTimeMultiplier == 0 ||
		h.MyDiscriminator == 0 || h.YourDiscriminator == 0 && h.State > wire.StateDown {
		return Packet{}, errPacket
	}
	return Packet{
		Diagnostic: uint8(h.Diagnostic), State: State(h.State), Poll: h.Poll, Final: h.Final,
		Multiplier: h.DetectTimeMultiplier, Sender: h.MyDiscriminator, Receiver: h.YourDiscriminator,
		DesiredMinTx:  time.Duration(h.DesiredMinTxInterval) * time.Microsecond,
		RequiredMinRx: time.Duration(h.RequiredMinRxInterval) * time.Microsecond,
	}, nil
}
