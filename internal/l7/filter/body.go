package filter

import (
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/l7"
)

// Limit the size of request bodies.
type bodySettings struct {
	// Maximum size of a request body. A larger request gets a 413. The limit does not apply to WebSockets or to calls
	// to `grpc` pools.
	Max config.Bytes `yaml:"max" need:"true" range:"1B..1TiB"`
}

// body limits the bodies of requests:
//
//	body: { max: 50MiB }
//
// The filter only sets l7.Filter.MaxBody. The engine does the limiting.
func body(n config.Node) (l7.Filter, error) {
	var c bodySettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	return l7.Filter{Name: "body", AddsNoRights: true, MaxBody: int64(c.Max)}, nil
}
