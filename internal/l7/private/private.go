// Package private lets the packages stock and nethttp use unexported parts of package l7, without adding those parts to
// the stable API. Package l7 sets the variables below in its init function. They are declared as "any" because this
// package cannot import l7. google.golang.org/grpc/internal works the same way.
package private

import "errors"

var (
	AttachSession any // func(s *l7.Session, proxy any, trusted *clientip.Proxies)
	ResetSession  any // func(*l7.Session)
	StockSession  any // func(*l7.Session) *any
	FilterExtras  any // func(*l7.Filter) *any

	// A filter calls KeepLength to promise that it will not change the length of the current message's body. The
	// message then keeps its Content-Length and its validators. Call it in the Request or Response phase, as with
	// Session.SkipBody.
	KeepLength any // func(*l7.Session)
)

// ErrNeedBody has the effect of Filter.ReadBody, but only for the current request. If a Request phase returns it, the
// proxy waits for NeededBody bytes of the body, and runs the phase again.
var ErrNeedBody = errors.New("the filter needs the body")

// NeededBody is how many body bytes the proxy waits for after ErrNeedBody, unless the filter's ReadBody is larger.
const NeededBody = 1 << 20
