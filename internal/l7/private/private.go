// Package private lets the packages stock and bridge use unexported parts of package l7, without adding those parts to
// the public API. Package l7 sets the variables below in its init function. They are declared as "any" because this
// package cannot import l7. google.golang.org/grpc/internal works the same way.
package private

var (
	AttachSession any // func(s *l7.Session, proxy any, trusted *clientip.Proxies)
	ResetSession  any // func(*l7.Session)
	StockSession  any // func(*l7.Session) *any
	CopyLocals    any // func(to, from *l7.Session)
	CopyError     any // func(*l7.Error) *l7.Error
	FilterExtras  any // func(*l7.Filter) *any
)
