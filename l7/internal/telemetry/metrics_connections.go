package telemetry

import (
	"sync/atomic"
)

// Connections counts how a thread gets its connections to backends.
type Connections struct {
	Dials     atomic.Uint64 // connections opened to backends
	Reuses    atomic.Uint64 // requests sent on idle connections
	Takeovers atomic.Uint64 // reused connections that came from another thread
	Stale     atomic.Uint64 // idle connections that turned out to be closed
}
