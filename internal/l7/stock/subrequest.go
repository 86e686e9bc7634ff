package stock

import (
	"github.com/cirque-lb/lb/l7"
)

// Subrequest is a request that a filter sends to another pool, for example to ask a gateway whether the client's
// request is allowed.
type Subrequest struct {
	Pool *l7.Pool
	// Request has no body. It may share memory with the client's request.
	Request *l7.Request
	// If More is set, the filter's Subrequest phase runs again after its Answer phase has let the request through. The
	// filter itself must limit the number of rounds.
	More bool
}
