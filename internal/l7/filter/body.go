package filter

import (
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/l7"
)

// Limit the size of request bodies, and read them before a backend is selected.
type bodySettings struct {
	// Maximum size of a request body. A larger request gets a 413. The limit does not apply to WebSockets or to calls
	// to `grpc` pools. Default: no limit.
	Max config.Bytes `yaml:"max" range:"1B..1TiB"`
	// How much of a request body lbd reads before it selects a backend, so that slow uploads do not occupy a backend.
	// These bytes are held in memory, and the rest is streamed. Default: no buffering.
	Buffer config.Bytes `yaml:"buffer" range:"1B..64MiB"`
}

// body limits and buffers the bodies of requests:
//
//	body: { max: 50MiB, buffer: 1MiB }
//
// The filter only sets l7.Filter.MaxBody and l7.Filter.ReadBody. The engine does the limiting and buffering.
func body(n config.Node) (l7.Filter, error) {
	var c bodySettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	if c.Max == 0 && c.Buffer == 0 {
		return l7.Filter{}, n.Errorf("body needs max, buffer or both, such as body: { max: 50MiB }")
	}
	return l7.Filter{Name: "body", AddsNoRights: true, ReadOnly: true, MaxBody: int64(c.Max), ReadBody: int64(c.Buffer)}, nil
}
