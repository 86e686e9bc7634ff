package steering

import (
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb/internal/terms"
)

// BackendPath describes how the packets of a service reach one of its backends.
type BackendPath struct {
	VIP     VIP            // the port is 0 for a port range, where probes test no particular port
	Forward string         // ipip | gue | l2 | nat
	Backend netip.AddrPort // the address listed in the pool; without NAT, packets go to the VIP's port instead
}

// IsNAT reports whether packets go to the backend's own address.
func (p BackendPath) IsNAT() bool { return p.Forward == "nat" }

// Replied returns the detail text for a successful probe, such as "192.0.2.1 replies by gue".
func (p BackendPath) Replied() string {
	if p.IsNAT() {
		return "the backend replies"
	}
	return p.VIP.Addr.String() + " replies by " + p.Forward
}

// pathPrefix starts the pool name in a path's ID. It cannot collide with a real pool, because pool names contain no
// colon.
const pathPrefix = "service:"

// PathPool returns the pseudo pool name under which the health of a service's paths is tracked.
func PathPool(service string) string { return pathPrefix + service }

// PathID returns the ID for the health of the path from a service to a backend.
func PathID(service, backend string) terms.BackendID {
	return terms.BackendID{Pool: PathPool(service), Address: backend}
}

// IsPath reports whether an ID is a result of PathID.
func IsPath(id terms.BackendID) bool { return strings.HasPrefix(id.Pool, pathPrefix) }
