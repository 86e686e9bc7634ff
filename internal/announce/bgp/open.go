package bgp

import (
	"errors"

	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"golang.org/x/crypto/cryptobyte"
)

// peerOpen holds what a session needs from the router's OPEN message.
type peerOpen struct {
	version      uint8
	as, holdTime uint16
	capabilities []bgp.ParameterCapabilityInterface
}

var errShortOpen = errors.New("a field of its OPEN is cut short")

// readOpen reads the body of an OPEN message (RFC 4271, section 4.2). The library's parser lacks the long parameters of
// RFC 9072, and fails on the content of capabilities that a speaker must ignore (RFC 5492, section 3).
func readOpen(body cryptobyte.String) (o peerOpen, err error) {
	const routerIDSize, extended = 4, 255
	if !body.ReadUint8(&o.version) || !body.ReadUint16(&o.as) || !body.ReadUint16(&o.holdTime) || !body.Skip(routerIDSize) {
		return o, errShortOpen
	}
	readField := (*cryptobyte.String).ReadUint8LengthPrefixed
	if len(body) >= 2 && body[0] != 0 && body[1] == extended {
		body, readField = body[2:], (*cryptobyte.String).ReadUint16LengthPrefixed
	}
	var parameters, value cryptobyte.String
	if !readField(&body, &parameters) {
		return o, errShortOpen
	}
	for !parameters.Empty() && err == nil {
		var kind uint8
		if !parameters.ReadUint8(&kind) || !readField(&parameters, &value) {
			return o, errShortOpen
		}
		if kind == bgp.BGP_OPT_CAPABILITY {
			err = o.addCapabilities(value)
		}
	}
	return o, err
}

// addCapabilities decodes those capabilities of a parameter that a session uses.
func (o *peerOpen) addCapabilities(list cryptobyte.String) error {
	for !list.Empty() {
		var value cryptobyte.String
		whole := list
		if !list.Skip(1) || !list.ReadUint8LengthPrefixed(&value) {
			return errShortOpen
		}
		switch bgp.BGPCapabilityCode(whole[0]) {
		case bgp.BGP_CAP_MULTIPROTOCOL, bgp.BGP_CAP_FOUR_OCTET_AS_NUMBER, bgp.BGP_CAP_EXTENDED_NEXTHOP:
			c, err := bgp.DecodeCapability(whole[:2+len(value)])
			if err != nil {
				return err
			}
			o.capabilities = append(o.capabilities, c)
		}
	}
	return nil
}
