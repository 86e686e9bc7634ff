package steering

import "github.com/cirque-lb/lb/internal/terms"

// ServiceTraffic counts what one node has forwarded for a TCP service without NAT.
type ServiceTraffic struct {
	Name string
	// ByFlow means that the hash of each flow selects its backend, so that all backends get a fair sample of the SYNs.
	ByFlow   bool
	Backends []BackendTraffic
}

// BackendTraffic counts the packets to a backend since it joined the service.
type BackendTraffic struct {
	ID     terms.BackendID
	Weight int // 0 if the backend gets no new flows
	SYNs   uint64
	Later  uint64 // all other packets
}

// Translation says where a node translates the packets of a NAT service.
type Translation struct {
	Hook string `json:"hook"`          // "xdp", "tc" for traffic control, or "xdp+tc" if that depends on the interfaces
	Why  string `json:"why,omitempty"` // reason, unless the hook is xdp
}
