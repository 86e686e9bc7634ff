package filter

import (
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// Limit how fast clients get response bodies. Lengths and ranges stay as they are.
type bandwidthSettings struct {
	// Bytes per second, such as `2MiB`.
	Rate config.Bytes `yaml:"rate" need:"true" range:"1KiB..64GiB"`
	// Bytes that may be sent at full speed before the rate applies. This allowance refills at the rate.
	Burst config.Bytes `yaml:"burst" range:"0B..64GiB"`
	// Which responses share the rate. With `client`, those for one IPv4 address or IPv6 network (`protect.ipv6_prefix`)
	// on one node do. With `response`, each response has the whole rate.
	By string `yaml:"by" default:"client" one:"client|response"`
}

// bandwidth slows response bodies down:
//
//	bandwidth: { rate: 2MiB, burst: 10MiB, by: client }
//
// It has no phases, because the engine applies the limit after all filters.
func bandwidth(n config.Node) (l7.Filter, error) {
	var c bandwidthSettings
	if err := n.Decode(&c); err != nil {
		return l7.Filter{}, err
	}
	limit := &stock.Bandwidth{Rate: int64(c.Rate), Burst: int64(c.Burst)}
	return stock.Extend(l7.Filter{Name: "bandwidth", AddsNoRights: true}, stock.Extras{
		ReadOnly: true, Bandwidth: limit,
		Share: func(counts *stock.Counts) {
			if c.By == "client" {
				limit.Counts = counts
			}
		},
	}), nil
}
