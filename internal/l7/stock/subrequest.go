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
	// More asks the proxy to run the Subrequest phase again, if the Answer phase lets the request continue. The filter
	// itself must limit how often this happens.
	More bool
}
