package handover

import "github.com/cirque-lb/lb/internal/stats"

// Obstacle is the reason why a connection cannot be handed over to the new worker.
type Obstacle uint8

// The obstacles. Those from Busy to Version are temporary, so the worker tries again later. The rest are permanent.
const (
	None    Obstacle = iota
	Busy             // the connection is in a handshake, a queue or another short step, or its group exceeds MaxGroupBytes
	Filter           // a filter transforms a body, runs off the loop, or has state for a later phase
	Cache            // the cache or a folder sends the response
	Buffer           // a part of a body is in the worker's spool
	Shared           // the backend connection is shared with an unmovable request, or uses NTLM or Negotiate
	Removed          // its backend or its request's route is no longer configured
	Version          // the receiver cannot read its state

	HTTP3           // the state is private to quic-go
	TLS             // the connection uses crypto/tls, whose state cannot be exported
	Node            // the client is another cluster node, which will simply reconnect
	ListenerChanged // the listener is gone, has changed protocol, or now rejects the client's certificate
	Rejected        // the receiver rejected it, or a step of its handover failed
	NoWorker        // there is no receiver
)

var obstacleNames = [...]string{"", "busy", "filter", "cache", "buffer", "backend_connection", "backend_removed", "version",
	"http3", "tls", "cache", "listener_changed", "rejected", stats.NoWorker}

// String returns the reason code for operators.
func (o Obstacle) String() string { return obstacleNames[o] }

// IsLasting reports whether the obstacle is permanent, so that trying again later is pointless.
func (o Obstacle) IsLasting() bool { return o >= HTTP3 }
