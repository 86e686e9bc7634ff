package stats

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
)

// Clients lists the heaviest clients of the last two to three minutes. The counts are lower bounds.
type Clients struct {
	Addresses []ClientLoad `json:"addresses"` // IPv4 addresses and IPv6 /64
	Networks  []ClientLoad `json:"networks"`  // IPv4 /24 and IPv6 /48
	// Groups has the heaviest groups for each of Groupings, and Total is the estimate for all requests.
	Groups map[string][]GroupLoad `json:"groups,omitempty"`
	Total  GroupLoad              `json:"total,omitzero"`
}

// ClientLoad counts the completed requests from one client network. On a TCP listener, each connection counts as one
// request.
type ClientLoad struct {
	Network  netip.Prefix `json:"network"`
	Requests uint64       `json:"requests"`
	Errors   uint64       `json:"errors"` // responses with status 400 or above
	Bytes    uint64       `json:"bytes"`  // body bytes, in both directions
}

// ClientOrders maps the name of each ranking to the value that it sorts by.
var ClientOrders = map[string]func(ClientLoad) uint64{
	"requests": func(c ClientLoad) uint64 { return c.Requests },
	"errors":   func(c ClientLoad) uint64 { return c.Errors },
	"bytes":    func(c ClientLoad) uint64 { return c.Bytes },
}

// TopClients is the length of each ranking.
const TopClients = 100

// SumClients adds up the counts from several threads, workers or nodes. It keeps the clients that are among the first
// TopClients in any ranking, and sorts them by number of requests.
func SumClients(all ...Clients) Clients {
	var addresses, networks []ClientLoad
	var total GroupLoad
	for _, c := range all {
		addresses, networks = append(addresses, c.Addresses...), append(networks, c.Networks...)
		total.Add(c.Total)
	}
	return Clients{heaviest(addresses), heaviest(networks), sumGroups(all), total}
}

func heaviest(loads []ClientLoad) []ClientLoad {
	sums := map[netip.Prefix]ClientLoad{}
	for _, l := range loads {
		s := sums[l.Network]
		sums[l.Network] = ClientLoad{l.Network, s.Requests + l.Requests, s.Errors + l.Errors, s.Bytes + l.Bytes}
	}
	all, kept := slices.Collect(maps.Values(sums)), []ClientLoad{}
	for order := range ClientOrders {
		kept = append(kept, RankClients(all, order, TopClients)...)
	}
	return slices.Compact(RankClients(kept, "requests", len(kept)))
}

// RankClients returns the top n clients in the given order, which is a key of ClientOrders. Clients whose value is 0
// are left out.
func RankClients(all []ClientLoad, order string, n int) []ClientLoad {
	value := ClientOrders[order]
	all = slices.DeleteFunc(append([]ClientLoad{}, all...), func(c ClientLoad) bool { return value(c) == 0 })
	slices.SortFunc(all, func(a, b ClientLoad) int {
		return cmp.Or(cmp.Compare(value(b), value(a)), a.Network.Compare(b.Network))
	})
	return all[:min(n, len(all))]
}
