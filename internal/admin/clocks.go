package admin

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

// clockTolerance is the largest difference between two nodes' clocks that is ignored. Clocks that use NTP differ by far
// less, and a difference this small does no harm to bans, tokens or cached responses.
const clockTolerance = 2 * time.Second

// clockOffset says how far another node's clock is ahead of this node's, as a minimum and a maximum. It is a range
// because the other node read its clock at an unknown moment between the request and the response. A slow response thus
// only widens the range, and is never mistaken for a wrong clock.
type clockOffset struct {
	node        string // empty if the node has not responded
	least, most time.Duration
}

// correction returns what to add to a time from the other node, to make that time comparable with this node's times.
func (c clockOffset) correction() time.Duration {
	if c.least <= clockTolerance && c.most >= -clockTolerance {
		return 0
	}
	return -(c.least + c.most) / 2
}

// clockProblems names the nodes whose clocks differ from the median clock. This node may be among them.
func clockProblems(self string, others []clockOffset) (problems []api.Problem) {
	all := slices.DeleteFunc(append([]clockOffset{{node: self}}, others...), func(c clockOffset) bool { return c.node == "" })
	slices.SortFunc(all, func(a, b clockOffset) int { return cmp.Compare(a.least, b.least) })
	for _, c := range all {
		median := all[len(all)/2]
		by, direction := c.least-median.most, "ahead of"
		if by < 0 {
			by, direction = median.least-c.most, "behind"
		}
		if by > clockTolerance {
			problems = append(problems, api.Problem{Subject: api.AboutClock.Named(c.node),
				Text: fmt.Sprintf("is %s %s the clock of %s", by.Round(time.Second), direction, median.node),
				Do:   "synchronize the clocks, because bans and certificates expire by them: timedatectl set-ntp true"})
		}
	}
	return problems
}
