package node

import (
	"bytes"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/netlist"
	"github.com/cirque-lb/lb/internal/steering"
)

// FastpathRefusals returns the limits of the fast path that a configuration exceeds on this host, with this many worker
// threads.
func FastpathRefusals(c *config.Config, files map[string][]byte, slots int) config.Errors {
	addresses, _ := hostAddresses() // without them, every address counts as a VIP
	f := plan.Observed{Config: c, Addresses: append(addresses, c.Node.Address), Allowed: c.Protect.Allowed(files)}
	_, lists := c.Protect.Blocks()
	lines := 0
	for _, name := range lists {
		lines += bytes.Count(files[name], []byte{'\n'}) + 1
	}
	if lines > steering.MaxListed { // parsing a million lines takes a second
		blocked, _ := netlist.Union{}.Of(lists, files) // ReadFiles has already reported missing or invalid lists
		f.Listed = blocked.List
	}
	return plan.Refusals(f, slots)
}
