// Package bgp makes routers send the packets for a virtual IP address (VIP) to this node. If several nodes announce the
// same VIP, a router spreads the VIP's traffic over those nodes (ECMP). A node that drains withdraws its route. The
// package never accepts routes. Unlike sessions in a routing library, this package's sessions survive an upgrade of the
// process.
//
//	speaker := bgp.NewSpeaker(logEvent)
//	speaker.Announce(settings, vips) // the whole list, after each change
//
// Session is the state machine of one BGP session (RFC 4271), without sockets and clocks. A Speaker connects to the
// configured routers, runs a session with each router, and can hand the open sessions over to another process.
package bgp

import (
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
)

// Timers of a session.
const (
	holdTime     = 90 * time.Second // proposed; the peer may choose a shorter hold time
	openHoldTime = 30 * time.Second // until the session is established
	minHoldTime  = 3 * time.Second  // RFC 4271, section 4.2
)

// State is the state of a session with an open connection.
type State string

// The states of a session (RFC 4271, section 8.2.2).
const (
	OpenSent    State = "open sent"
	OpenConfirm State = "open confirm"
	Established State = "established"
)

// Terms are the parameters of a session, for both sides.
type Terms struct {
	AS, PeerAS  uint32
	RouterID    netip.Addr
	Communities [][]uint32
	// RestartTime is how long a peer that supports graceful restart keeps the routes after the end of a session. With
	// 0, the peer removes the routes at once.
	RestartTime time.Duration
	// OverIPv6 is set if the connection uses IPv6. This node then offers IPv6 next hops for IPv4 routes.
	OverIPv6 bool
}

// Session is the state machine of a session. The fields are exported, so that another process can continue the session
// by calling json.Unmarshal and then Resume.
type Session struct {
	Terms
	State    State
	HoldTime time.Duration // the negotiated value; 0 disables the hold timer
	LongAS   bool          // the peer supports AS numbers of 4 bytes
	IPv4     bool          // the peer accepts IPv4 routes
	IPv6     bool
	// ExtendedHop is set if both sides support IPv6 next hops for IPv4 routes (RFC 8950).
	ExtendedHop bool

	Announced map[netip.Prefix]netip.Addr // routes that the peer has, with their next hops
	Complete  bool                        // the initial routes and End-of-RIB were sent

	Input  []byte // the beginning of an incomplete message
	Output []byte // not written yet

	heard time.Time // when the last message arrived
	sent  time.Time
}

// NewSession begins a session on a new connection.
func NewSession(t Terms, now time.Time) *Session {
	s := &Session{Terms: t, State: OpenSent, HoldTime: openHoldTime, Announced: map[netip.Prefix]netip.Addr{}, heard: now, sent: now}
	s.send(s.open())
	return s
}

// Resume continues a session that another process began. Resume restarts the timers and sends a KEEPALIVE at once.
func (s *Session) Resume(now time.Time) {
	s.heard, s.sent = now, now
	if s.Announced == nil {
		s.Announced = map[netip.Prefix]netip.Addr{}
	}
	s.KeepAlive(now)
}

// KeepAlive sends a KEEPALIVE, for example before another process continues the session.
func (s *Session) KeepAlive(now time.Time) {
	if s.State != OpenSent {
		s.sent = now
		s.send(bgp.NewBGPKeepAliveMessage())
	}
}

func (s *Session) send(m *bgp.BGPMessage) {
	if b, err := m.Serialize(); err == nil { // cannot fail: this package builds only valid messages
		s.Output = append(s.Output, b...)
	}
}

// Written removes the first n bytes from Output, once they have been sent.
func (s *Session) Written(n int) {
	s.Output = s.Output[n:]
	if len(s.Output) == 0 {
		s.Output = nil
	}
}

// Receive handles bytes from the peer. After an error, the session is over, and Output ends with the notification to
// send to the peer.
func (s *Session) Receive(b []byte, now time.Time) error {
	s.Input = append(s.Input, b...)
	for len(s.Input) >= bgp.BGP_HEADER_LENGTH {
		length := int(binary.BigEndian.Uint16(s.Input[16:]))
		if length < bgp.BGP_HEADER_LENGTH || length > bgp.BGP_MAX_MESSAGE_LENGTH {
			return s.refuse(bgp.BGP_ERROR_MESSAGE_HEADER_ERROR, bgp.BGP_ERROR_SUB_BAD_MESSAGE_LENGTH, s.Input[16:18], errLength)
		}
		if len(s.Input) < length {
			break
		}
		err := s.handle(s.Input[:length], now)
		s.Input = s.Input[length:]
		if err != nil {
			return err
		}
	}
	s.Input = slices.Clone(s.Input) // keep only the incomplete message, so that the buffer stays small
	return nil
}

// refuse sends a notification and returns the error that ends the session.
func (s *Session) refuse(code, subcode uint8, data []byte, err error) error {
	s.send(bgp.NewBGPNotificationMessage(code, subcode, data))
	return err
}

// handle handles one message.
func (s *Session) handle(b []byte, now time.Time) error {
	s.heard = now
	switch kind := b[18]; {
	case kind == bgp.BGP_MSG_UPDATE && s.State == Established:
		return nil // this node accepts no routes, so updates are not parsed
	case kind == bgp.BGP_MSG_NOTIFICATION:
		return readNotification(b[bgp.BGP_HEADER_LENGTH:])
	case kind == bgp.BGP_MSG_OPEN && s.State == OpenSent:
		return s.receiveOpen(b[bgp.BGP_HEADER_LENGTH:], now)
	}
	m, err := bgp.ParseBGPMessage(b)
	if err != nil {
		return s.refuse(bgp.BGP_ERROR_MESSAGE_HEADER_ERROR, 0, nil, malformed(err))
	}
	switch body := m.Body.(type) {
	case *bgp.BGPKeepAlive:
		if s.State == OpenConfirm {
			s.State = Established
		}
		if s.State == Established {
			return nil
		}
	case *bgp.BGPRouteRefresh:
		if s.State == Established {
			f := bgp.NewFamily(body.AFI, body.SAFI)
			maps.DeleteFunc(s.Announced, func(p netip.Prefix, _ netip.Addr) bool { return familyOf(p) == f })
			return nil
		}
	}
	return s.refuse(bgp.BGP_ERROR_FSM_ERROR, 0, nil, errUnexpected)
}

func (s *Session) receiveOpen(body []byte, now time.Time) error {
	o, err := readOpen(body)
	if err != nil {
		return s.refuse(bgp.BGP_ERROR_OPEN_MESSAGE_ERROR, 0, nil, malformed(err))
	}
	as := uint32(o.as)
	multiprotocol := false
	for _, c := range o.capabilities {
		switch c := c.(type) {
		case *bgp.CapFourOctetASNumber:
			as, s.LongAS = c.CapValue, true
		case *bgp.CapExtendedNexthop:
			offered := slices.ContainsFunc(c.Tuples, func(t *bgp.CapExtendedNexthopTuple) bool { return *t == ipv4OverIPv6 })
			s.ExtendedHop = s.ExtendedHop || s.OverIPv6 && offered
		case *bgp.CapMultiProtocol:
			multiprotocol = true
			s.IPv4 = s.IPv4 || c.CapValue == bgp.RF_IPv4_UC
			s.IPv6 = s.IPv6 || c.CapValue == bgp.RF_IPv6_UC
		}
	}
	s.IPv4 = s.IPv4 || !multiprotocol
	hold := time.Duration(o.holdTime) * time.Second
	switch {
	case o.version != 4:
		return s.refuse(bgp.BGP_ERROR_OPEN_MESSAGE_ERROR, bgp.BGP_ERROR_SUB_UNSUPPORTED_VERSION_NUMBER, []byte{0, 4}, errUnexpected)
	case as != s.PeerAS:
		return s.refuse(bgp.BGP_ERROR_OPEN_MESSAGE_ERROR, bgp.BGP_ERROR_SUB_BAD_PEER_AS, nil, wrongAS(as, s.PeerAS))
	case hold != 0 && hold < minHoldTime:
		return s.refuse(bgp.BGP_ERROR_OPEN_MESSAGE_ERROR, bgp.BGP_ERROR_SUB_UNACCEPTABLE_HOLD_TIME, nil, errHoldTime)
	}
	s.HoldTime, s.State = min(hold, holdTime), OpenConfirm
	s.KeepAlive(now)
	return nil
}

// Advance runs the hold and keepalive timers. An error ends the session.
func (s *Session) Advance(now time.Time) error {
	if s.HoldTime == 0 {
		return nil
	}
	if now.Sub(s.heard) >= s.HoldTime {
		return s.refuse(bgp.BGP_ERROR_HOLD_TIMER_EXPIRED, 0, nil, silent(s.HoldTime))
	}
	if now.Sub(s.sent) >= s.HoldTime/3 {
		s.KeepAlive(now)
	}
	return nil
}

// Next returns when Advance should be called next, or the zero time for never.
func (s *Session) Next() time.Time {
	if s.HoldTime == 0 {
		return time.Time{}
	}
	end, keepAlive := s.heard.Add(s.HoldTime), s.sent.Add(s.HoldTime/3)
	if end.Before(keepAlive) || s.State == OpenSent {
		return end
	}
	return keepAlive
}

// Announce replaces the peer's routes with the given routes, each mapped to its next hop. Announce does nothing until
// the session is established, so call it again after each message.
func (s *Session) Announce(routes map[netip.Prefix]netip.Addr) {
	if s.State != Established {
		return
	}
	for _, f := range families {
		if f == bgp.RF_IPv4_UC && !s.IPv4 || f == bgp.RF_IPv6_UC && !s.IPv6 {
			continue
		}
		var gone []netip.Prefix
		added := map[netip.Addr][]netip.Prefix{}
		for p := range s.Announced {
			if _, stays := routes[p]; !stays && familyOf(p) == f {
				gone = append(gone, p)
			}
		}
		for p, hop := range routes {
			if familyOf(p) == f && s.Announced[p] != hop {
				added[hop] = append(added[hop], p)
			}
		}
		s.change(f, gone, added)
		if !s.Complete {
			s.send(bgp.NewEndOfRib(f))
		}
	}
	s.Complete = true
}

// change sends withdrawn and new routes of one family.
func (s *Session) change(f bgp.Family, gone []netip.Prefix, added map[netip.Addr][]netip.Prefix) {
	slices.SortFunc(gone, netip.Prefix.Compare)
	for _, m := range withdrawals(f, gone) {
		s.send(m)
	}
	for _, p := range gone {
		delete(s.Announced, p)
	}
	for hop, prefixes := range added {
		slices.SortFunc(prefixes, netip.Prefix.Compare)
		for _, m := range s.updates(f, prefixes, hop) {
			s.send(m)
		}
		for _, p := range prefixes {
			s.Announced[p] = hop
		}
	}
}

// vips returns the addresses to which the peer has a route, sorted.
func (s *Session) vips() []netip.Addr {
	all := make([]netip.Addr, 0, len(s.Announced))
	for p := range s.Announced {
		all = append(all, p.Addr())
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return all
}

// Close ends the session with a Cease notification. No withdrawals are needed, because the peer then removes all routes
// at once.
func (s *Session) Close(subcode uint8) {
	s.send(bgp.NewBGPNotificationMessage(bgp.BGP_ERROR_CEASE, subcode, nil))
}
