package steering

import (
	"net/netip"
	"strings"

	"github.com/cirque-lb/lb"
)

// BackendPath is the way on which the packets of a service without NAT reach one of its backends.
type BackendPath struct {
	VIP     VIP            // port 0: no particular port must be open
	Forward string         // ipip | gue | l2
	Backend netip.AddrPort // as in the pool; packets keep the port of the VIP
}

// Replied returns the detail of a probe that the backend has replied to.
func (p BackendPath) Replied() string { return p.VIP.Addr.String() + " replies by " + p.Forward }

// pathPrefix begins the pool in the ID of a path. The name of a pool has no colon.
const pathPrefix = "service:"

// PathPool returns the pool in the IDs of the paths of a service.
func PathPool(service string) string { return pathPrefix + service }

// PathID returns the ID for the health of the path from a service to a backend.
func PathID(service, backend string) lb.BackendID {
	return lb.BackendID{Pool: PathPool(service), Address: backend}
}

// IsPath reports whether an ID is a result of PathID.
func IsPath(id lb.BackendID) bool { return strings.HasPrefix(id.Pool, pathPrefix) }
