package stats

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/words"
)

// The ways to group requests, and the keys of Clients.Groups.
const (
	ByAgent   = "agent"
	ByPath    = "path"
	ByNetwork = "network"
	ByCountry = "country"
	ByAS      = "as"
)

// Groupings lists the keys of Clients.Groups.
var Groupings = [...]string{ByAgent, ByPath, ByNetwork, ByCountry, ByAS}

// MaxGroupName bounds GroupLoad.Name, in bytes.
const MaxGroupName = 200

// GroupLoad estimates the completed HTTP requests that have something in common, such as their User-Agent.
type GroupLoad struct {
	Name     string `json:"name"` // "" for the requests that lack the value
	Requests uint64 `json:"requests"`
	Errors   uint64 `json:"errors"` // responses with status 400 or above
	Bytes    uint64 `json:"bytes"`  // body bytes, in both directions
	// BackendMicros is how long the backends had the requests before their responses began, or the clients left.
	BackendMicros uint64 `json:"backend_us"`
}

// Add adds the counts of another group.
func (g *GroupLoad) Add(other GroupLoad) {
	g.Requests += other.Requests
	g.Errors += other.Errors
	g.Bytes += other.Bytes
	g.BackendMicros += other.BackendMicros
}

// GroupOrders maps the name of each ranking of groups to the value that it sorts by.
var GroupOrders = map[string]func(GroupLoad) uint64{
	"time":     func(g GroupLoad) uint64 { return g.BackendMicros },
	"requests": func(g GroupLoad) uint64 { return g.Requests },
	"errors":   func(g GroupLoad) uint64 { return g.Errors },
	"bytes":    func(g GroupLoad) uint64 { return g.Bytes },
}

// RankGroups returns the top n groups in the given order, which is a key of GroupOrders.
func RankGroups(all []GroupLoad, order string, n int) []GroupLoad {
	value := GroupOrders[order]
	all = append([]GroupLoad{}, all...)
	slices.SortFunc(all, func(a, b GroupLoad) int {
		return cmp.Or(cmp.Compare(value(b), value(a)), cmp.Compare(b.Requests, a.Requests), strings.Compare(a.Name, b.Name))
	})
	return all[:min(n, len(all))]
}

// sumGroups is the part of SumClients for the groups. It returns nil if there are none.
func sumGroups(all []Clients) (groups map[string][]GroupLoad) {
	for _, by := range Groupings {
		sums := map[string]GroupLoad{}
		for _, c := range all {
			for _, g := range c.Groups[by] {
				g.Add(sums[g.Name])
				sums[g.Name] = g
			}
		}
		if len(sums) == 0 {
			continue
		}
		summed, kept := slices.Collect(maps.Values(sums)), []GroupLoad{}
		for order := range GroupOrders {
			kept = append(kept, RankGroups(summed, order, TopClients)...)
		}
		if groups == nil {
			groups = map[string][]GroupLoad{}
		}
		groups[by] = slices.Compact(RankGroups(kept, "time", len(kept)))
	}
	return groups
}

// SanitizeGroups bounds the groups that a worker has reported, and makes their names safe to print.
func (c *Clients) SanitizeGroups() {
	maps.DeleteFunc(c.Groups, func(by string, _ []GroupLoad) bool { return !slices.Contains(Groupings[:], by) })
	for by, all := range c.Groups {
		all = all[:min(len(all), len(GroupOrders)*TopClients)]
		for i := range all {
			all[i].sanitize()
		}
		c.Groups[by] = all
	}
	c.Total.Name = ""
	c.Total.sanitize()
}

func (g *GroupLoad) sanitize() {
	const maxCount = 1 << 50 // low enough that sums cannot overflow
	g.Name = strings.Clone(words.Printable(g.Name[:min(len(g.Name), MaxGroupName)]))
	for _, count := range []*uint64{&g.Requests, &g.Errors, &g.Bytes, &g.BackendMicros} {
		*count = min(*count, maxCount)
	}
}
