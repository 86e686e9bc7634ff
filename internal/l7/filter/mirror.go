package filter

import (
	"math/rand/v2"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Send copies of requests to another pool. Requests with a body over 64 KiB are not copied.
type mirrorSettings struct {
	// Pool that receives the copies. Its responses are discarded.
	Pool config.PoolRef `yaml:"pool" need:"true"`
	// Share of the requests to copy.
	Share config.Share `yaml:"share" default:"100%"`
}

// mirror sends copies of requests to another pool, for example to test a new version:
//
//	mirror: { pool: shop-next, share: 10% }
//
// The copy equals the request that the backend gets, after all edits. Its response is
// discarded, and a slow or failing pool does not affect the client. Requests with a body
// over 64 KiB or with an Upgrade are not copied, and a thread has at most 128 copies in
// progress. lbd_mirrored_requests_total counts the copies and the omitted ones.
func mirror(n config.Node) (l7.Filter, error) {
	var c mirrorSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	return l7.Filter{Name: "mirror", Request: func(s *l7.Session) (*l7.Response, error) {
		if c.Share >= 1 || rand.Float64() < float64(c.Share) {
			stock.Of(s).Mirror(s.PoolNamed(string(c.Pool)))
		}
		return nil, nil
	}}, nil
}
