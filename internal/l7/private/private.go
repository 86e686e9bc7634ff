// Package private gives the packages stock and nethttp the unexported parts of package l7, so that they stay out of the stable API.
// Package l7 sets the variables in its init function. They have the type any, because this package cannot import l7;
// google.golang.org/grpc/internal works the same way.
package private

import "errors"

var (
	AttachSession any // func(s *l7.Session, proxy any, trusted *clientip.Proxies)
	ResetSession  any // func(*l7.Session)
	StockSession  any // func(*l7.Session) *any
	FilterExtras  any // func(*l7.Filter) *any

	// KeepLength is called like Session.SkipBody. The filter still gets the body, but guarantees that it returns as many
	// bytes as it gets. So the message keeps its Content-Length and its validators.
	KeepLength any // func(*l7.Session)
)

// ErrNeedBody has the effect of Filter.ReadBody, but only for the current request. If a Request phase returns it, the
// proxy waits for NeededBody bytes of the body, and runs the phase again.
var ErrNeedBody = errors.New("the filter needs the body")

// NeededBody is how many body bytes the proxy waits for after ErrNeedBody, unless the filter's ReadBody is larger.
const NeededBody = 1 << 20
