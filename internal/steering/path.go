package steering

import (
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb"
)

// BackendPath describes how the packets of a service without NAT reach one of its backends.
type BackendPath struct {
	VIP     VIP            // port 0 means that no particular port must be open
	Forward string         // ipip | gue | l2
	Backend netip.AddrPort // as in the pool; packets keep the port of the VIP
}

// Replied returns the detail text for a successful probe, such as "192.0.2.1 replies by gue".
func (p BackendPath) Replied() string { return p.VIP.Addr.String() + " replies by " + p.Forward }

// pathPrefix starts the pool name in a path's ID. It cannot collide with a real pool, because pool names contain no
// colon.
const pathPrefix = "service:"

// PathPool returns the pseudo pool name under which the health of a service's paths is tracked.
func PathPool(service string) string { return pathPrefix + service }

// PathID returns the ID for the health of the path from a service to a backend.
func PathID(service, backend string) lb.BackendID {
	return lb.BackendID{Pool: PathPool(service), Address: backend}
}

// IsPath reports whether an ID is a result of PathID.
func IsPath(id lb.BackendID) bool { return strings.HasPrefix(id.Pool, pathPrefix) }
