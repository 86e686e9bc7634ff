package bgp

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/osrg/gobgp/v4/pkg/packet/bgp"
	"golang.org/x/sys/unix"
)

// Error is the reason why a session ended or did not begin, together with a fix.
type Error struct {
	Text string
	Fix  string // what the operator should do; "" if lbd simply reconnects
}

func (e *Error) Error() string { return e.Text }

var (
	errLength     = &Error{Text: "the router sent a message with an invalid length"}
	errUnexpected = &Error{Text: "the router sent a message that does not fit the state of the session"}
	errHoldTime   = &Error{
		Text: "the router proposes a hold time below 3 s",
		Fix:  "set a hold time of at least 3 s on the router, and use bfd to detect failures faster",
	}
	errBFD = &Error{Text: "the router does not answer BFD packets any more", Fix: "check the link and the router"}
)

func malformed(err error) error {
	return &Error{Text: "the router sent a malformed message: " + err.Error()}
}

func silent(hold time.Duration) error {
	return &Error{
		Text: fmt.Sprintf("the hold time expired: the router sent nothing for %v", hold), Fix: "check the link and the load of the router",
	}
}

func wrongAS(got, want uint32) error {
	return &Error{Text: fmt.Sprintf("the router has AS %d, but the configuration expects AS %d", got, want),
		Fix: fmt.Sprintf("set `as: %d` for this peer in announce.bgp.peers", got)}
}

// notifications explains the notifications of a router, by code and subcode. Subcode 0 stands for all subcodes that are
// not listed.
var notifications = map[[2]uint8]Error{
	{bgp.BGP_ERROR_OPEN_MESSAGE_ERROR, bgp.BGP_ERROR_SUB_BAD_PEER_AS}: {
		"the router expects a different AS number from this node", "set announce.bgp.as to the AS that the router has for this neighbor"},
	{bgp.BGP_ERROR_OPEN_MESSAGE_ERROR, bgp.BGP_ERROR_SUB_BAD_BGP_IDENTIFIER}: {
		"the router has the same router ID as this node", "set another router ID on the router"},
	{bgp.BGP_ERROR_OPEN_MESSAGE_ERROR, 0}: {"the router rejects the parameters of the session", "read the log of the router"},
	{bgp.BGP_ERROR_HOLD_TIMER_EXPIRED, 0}: {
		"the hold time expired: the router received nothing from this node", "check the link and the load of this node"},
	{bgp.BGP_ERROR_CEASE, bgp.BGP_ERROR_SUB_MAXIMUM_NUMBER_OF_PREFIXES_REACHED}: {
		"this node announces more prefixes than the router accepts", "raise the prefix limit of this neighbor on the router"},
	{bgp.BGP_ERROR_CEASE, bgp.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN}: {
		"an operator of the router disabled the session", "enable the neighbor on the router"},
	{bgp.BGP_ERROR_CEASE, bgp.BGP_ERROR_SUB_PEER_DECONFIGURED}: {
		"the router no longer has this node as a neighbor", "add this node to the neighbors of the router"},
	{bgp.BGP_ERROR_CEASE, bgp.BGP_ERROR_SUB_CONNECTION_REJECTED}: {
		"the router rejects the connection",
		"check that this node is a neighbor of the router, and that no other BGP daemon on this host uses the session"},
	{bgp.BGP_ERROR_CEASE, bgp.BGP_ERROR_SUB_CONNECTION_COLLISION_RESOLUTION}: {
		"the router has another session with this address",
		"stop the other BGP daemon on this host, such as BIRD or FRR, or make it peer with a different router"},
	{bgp.BGP_ERROR_CEASE, bgp.BGP_ERROR_SUB_BFD_DOWN}: {
		"the router received no BFD packets from this node",
		"check the link, and that no firewall drops UDP port 3784 (4784 with multihop)"},
	{bgp.BGP_ERROR_CEASE, 0}: {"the router ended the session", ""},
}

// readNotification returns the error that a router reports.
func readNotification(b []byte) error {
	if len(b) < 2 {
		return errLength
	}
	e, known := notifications[[2]uint8{b[0], b[1]}]
	if !known {
		e, known = notifications[[2]uint8{b[0], 0}]
	}
	if !known {
		e = Error{Text: "the router reports an error"}
	}
	e.Text += fmt.Sprintf(" (notification %d/%d)", b[0], b[1])
	if text := shutdownText(b); text != "" {
		e.Text += fmt.Sprintf(": %q", text)
	}
	return &e
}

// shutdownText returns the shutdown message from the router's operator (RFC 9003).
func shutdownText(b []byte) string {
	if b[0] != bgp.BGP_ERROR_CEASE ||
		b[1] != bgp.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN && b[1] != bgp.BGP_ERROR_SUB_ADMINISTRATIVE_RESET || len(b) < 3 {
		return ""
	}
	text := b[3:]
	if int(b[2]) > len(text) || !utf8.Valid(text[:b[2]]) {
		return ""
	}
	return string(text[:b[2]])
}

// explainConnect returns the error for a failed connection attempt, together with a fix.
func explainConnect(err error, peer netip.Addr, password bool) error {
	var timeout net.Error
	switch {
	case errors.Is(err, unix.ECONNREFUSED):
		return &Error{"the router refuses connections to port 179", "start BGP on the router, and add this node to its neighbors"}
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return &Error{"no interface of this node has the address in `source`", "correct or remove `source` of this peer"}
	case errors.Is(err, unix.ENETUNREACH), errors.Is(err, unix.EHOSTUNREACH):
		return &Error{"the router is unreachable", "check the link: ip route get " + peer.String()}
	case errors.As(err, &timeout) && timeout.Timeout():
		e := &Error{"the router does not answer on port 179",
			"check the address and firewalls, and whether the router requires a password (password_file)"}
		if password {
			e.Fix = "check the password: with a wrong or missing one, " +
				"the kernel of either side drops all packets of the connection. Then check the address and firewalls"
		}
		return e
	}
	return &Error{Text: "connect to the router: " + err.Error()}
}

// explainEnd returns the error of a connection that ended without a notification.
func explainEnd(err error, state State) error {
	switch {
	case !errors.Is(err, io.EOF) && !errors.Is(err, unix.ECONNRESET) && !errors.Is(err, unix.EPIPE):
		return &Error{Text: "the connection to the router failed: " + strings.TrimSpace(err.Error())}
	case state == OpenSent:
		return &Error{"the router closed the connection at once",
			"add the address of this node to the neighbors of the router; after an error, some routers also pause for a minute"}
	}
	return &Error{Text: "the router closed the connection"}
}
