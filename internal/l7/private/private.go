// Package private gives package stock the unexported parts of package l7, so that they stay out of the stable API.
// Package l7 sets the variables in its init function. They have the type any, because this package cannot import l7;
// google.golang.org/grpc/internal works the same way.
package private

var (
	AttachSession any // func(s *l7.Session, proxy any, trusted *clientip.Proxies)
	ResetSession  any // func(*l7.Session)
	StockSession  any // func(*l7.Session) *any
	FilterExtras  any // func(*l7.Filter) *any
)
