package bgp

import (
	"net/netip"
	"slices"

	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
)

// prefixesPerUpdate keeps an UPDATE below 4096 bytes, whichever attributes the configuration adds.
const (
	prefixesPerUpdate = 150
	transitionAS      = 23456 // sent in place of an AS number that does not fit into 2 bytes (RFC 6793)
	localPreference   = 100   // the LOCAL_PREF attribute, which is required for a peer in the same AS
)

// families are the address families that a session can announce.
var families = []bgp.Family{bgp.RF_IPv4_UC, bgp.RF_IPv6_UC}

// ipv4OverIPv6 is the capability of IPv4 routes with IPv6 next hops (RFC 8950, section 4).
var ipv4OverIPv6 = *bgp.NewCapExtendedNexthopTuple(bgp.RF_IPv4_UC, bgp.AFI_IP6)

func familyOf(p netip.Prefix) bgp.Family {
	if p.Addr().Is4() {
		return bgp.RF_IPv4_UC
	}
	return bgp.RF_IPv6_UC
}

// open returns the OPEN message, which this node sends first.
func (s *Session) open() *bgp.BGPMessage {
	capabilities := []bgp.ParameterCapabilityInterface{}
	var kept []*bgp.CapGracefulRestartTuple
	for _, f := range families {
		capabilities = append(capabilities, bgp.NewCapMultiProtocol(f))
		kept = append(kept, bgp.NewCapGracefulRestartTuple(f, true))
	}
	if s.OverIPv6 {
		capabilities = append(capabilities, bgp.NewCapExtendedNexthop([]*bgp.CapExtendedNexthopTuple{&ipv4OverIPv6}))
	}
	if s.RestartTime == 0 {
		kept = nil // list no families, so that the peer removes the routes as soon as the session ends
	}
	capabilities = append(capabilities, bgp.NewCapRouteRefresh(), bgp.NewCapFourOctetASNumber(s.AS),
		bgp.NewCapGracefulRestart(false, false, uint16(s.RestartTime.Seconds()), kept))
	m, _ := bgp.NewBGPOpenMessage(shortAS(s.AS), uint16(holdTime.Seconds()), s.RouterID,
		[]bgp.OptionParameterInterface{bgp.NewOptionParameterCapability(capabilities)}) // the only error is an invalid router ID
	return m
}

func shortAS(as uint32) uint16 {
	if as > 0xffff {
		return transitionAS
	}
	return uint16(as)
}

// updates returns the messages that announce prefixes of one family.
func (s *Session) updates(f bgp.Family, prefixes []netip.Prefix, hop netip.Addr) (all []*bgp.BGPMessage) {
	for part := range slices.Chunk(prefixes, prefixesPerUpdate) {
		attributes := s.attributes()
		if hop.Is6() {
			// IPv6 routes have two next-hop fields, and a link-local address must appear in the second (RFC 2545,
			// section 3). So pass the same address for both. If the address is global, the library omits the second
			// field.
			reach, _ := bgp.NewPathAttributeMpReachNLRI(f, nlri(part), hop, hop)
			all = append(all, bgp.NewBGPUpdateMessage(nil, append(attributes, reach), nil))
			continue
		}
		next, _ := bgp.NewPathAttributeNextHop(hop)
		all = append(all, bgp.NewBGPUpdateMessage(nil, append(attributes, next), nlri(part)))
	}
	return all
}

// attributes returns what all routes have in common, except the next hop.
func (s *Session) attributes() []bgp.PathAttributeInterface {
	all := []bgp.PathAttributeInterface{bgp.NewPathAttributeOrigin(bgp.BGP_ORIGIN_ATTR_TYPE_IGP)}
	var path []bgp.AsPathParamInterface
	external := s.AS != s.PeerAS
	switch {
	case external && s.LongAS:
		path = append(path, bgp.NewAs4PathParam(bgp.BGP_ASPATH_ATTR_TYPE_SEQ, []uint32{s.AS}))
	case external:
		path = append(path, bgp.NewAsPathParam(bgp.BGP_ASPATH_ATTR_TYPE_SEQ, []uint16{shortAS(s.AS)}))
	}
	all = append(all, bgp.NewPathAttributeAsPath(path))
	if external && !s.LongAS && s.AS > 0xffff {
		all = append(all,
			bgp.NewPathAttributeAs4Path([]*bgp.As4PathParam{bgp.NewAs4PathParam(bgp.BGP_ASPATH_ATTR_TYPE_SEQ, []uint32{s.AS})}))
	}
	if !external {
		all = append(all, bgp.NewPathAttributeLocalPref(localPreference))
	}
	var short []uint32
	var large []*bgp.LargeCommunity
	for _, c := range s.Communities {
		if len(c) == 2 {
			short = append(short, c[0]<<16|c[1])
		} else {
			large = append(large, bgp.NewLargeCommunity(c[0], c[1], c[2]))
		}
	}
	if short != nil {
		all = append(all, bgp.NewPathAttributeCommunities(short))
	}
	if large != nil {
		all = append(all, bgp.NewPathAttributeLargeCommunities(large))
	}
	return all
}

// withdrawals returns the messages that withdraw prefixes of one family.
func withdrawals(f bgp.Family, prefixes []netip.Prefix) (all []*bgp.BGPMessage) {
	for part := range slices.Chunk(prefixes, prefixesPerUpdate) {
		if f == bgp.RF_IPv4_UC {
			all = append(all, bgp.NewBGPUpdateMessage(nlri(part), nil, nil))
			continue
		}
		unreach, _ := bgp.NewPathAttributeMpUnreachNLRI(f, nlri(part))
		all = append(all, bgp.NewBGPUpdateMessage(nil, []bgp.PathAttributeInterface{unreach}, nil))
	}
	return all
}

func nlri(prefixes []netip.Prefix) []bgp.PathNLRI {
	all := make([]bgp.PathNLRI, 0, len(prefixes))
	for _, p := range prefixes {
		if one, err := bgp.NewIPAddrPrefix(p); err == nil { // the prefixes are valid
			all = append(all, bgp.PathNLRI{NLRI: one})
		}
	}
	return all
}
