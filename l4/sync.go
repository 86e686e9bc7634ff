package l4

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/bpf"
)

// tables are the contents of the maps, either as they are or as they should be.
type tables struct {
	node     bpf.Node
	rows     []uint64
	peers    map[uint32]bpf.Address  // keyed by peer number; next hops are not included
	vips     map[uint32]bpf.VIP      // by number
	vipTable map[uint32]bpf.VIPEntry // keyed by position in the table
	binds    map[bpf.BindKey]bpf.Bind
	slots    map[uint32]uint64   // index to socket cookie
	routes   map[netip.Addr]bool // VIPs with a local route on lo

	holders map[uint64]uint32 // peer numbers of each pinned flow's one or two holders, keyed by flowKey

	quic      bpf.QUICSettings
	quicNodes map[uint32]uint32 // peer numbers, keyed by the node number in QUIC connection IDs

	services map[uint32]bpf.Service // by number
	backends map[uint32]backend     // by number
	hosts    map[bpf.Host]uint32    // host to backend number
	rings    map[uint32]plannedRing // by service number
	sources  map[bpf.SourceKey]bpf.Source
	limits   bpf.Limits
}

// newTables returns empty tables with these rows.
func newTables(rows []uint64) tables {
	return tables{
		holders:   map[uint64]uint32{},
		quicNodes: map[uint32]uint32{},

		rows:     rows,
		peers:    map[uint32]bpf.Address{},
		vips:     map[uint32]bpf.VIP{},
		vipTable: map[uint32]bpf.VIPEntry{},
		binds:    map[bpf.BindKey]bpf.Bind{},
		slots:    map[uint32]uint64{},
		routes:   map[netip.Addr]bool{},
		services: map[uint32]bpf.Service{},
		backends: map[uint32]backend{},
		hosts:    map[bpf.Host]uint32{},
		rings:    map[uint32]plannedRing{},
		sources:  map[bpf.SourceKey]bpf.Source{},
	}
}

// A write is one change of a table. A nil value deletes the entry.
type write struct {
	table      string
	key, value any
}

func (w write) String() string {
	if w.value == nil {
		return fmt.Sprintf("delete %v from %s", w.key, w.table)
	}
	return fmt.Sprintf("write %v of %s", w.key, w.table)
}

// Table names. Each is also the name of the BPF map.
const (
	tableNode      = "node"
	tableRows      = "rows"
	tablePeers     = "peers"
	tablePeerIndex = "peer_index"
	tableQUIC      = "quic_settings"
	tableQUICNodes = "quic_nodes"
	tableVIPs      = "vips"
	tableVIPTable  = "vip_table"
	tableBinds     = "binds"
	tableSlots     = "slots"
	tableRoutes    = "routes"
	tableServices  = "services"
	tableBackends  = "backends"
	tableHosts     = "hosts"
	tableRings     = "rings"
	tableSources   = "sources"
	tableLimits    = "limits"
)

// diff lists the writes that turn the current tables (have) into the desired ones (want).
//
// Packets keep arriving between the writes, so no entry may ever refer to a missing one. Each entry is therefore
// written before the entries that refer to it. The listening sockets come first, and the VIP addresses, which let
// packets in, come last. Deletions run in the opposite order.
func diff(have, want tables) (w []write) {
	w = entryWrites(w, tableSlots, have.slots, want.slots, cmp.Compare)
	w = entryWrites(w, tableBinds, have.binds, want.binds, compareBinds)
	w = entryWrites(w, tablePeers, have.peers, want.peers, cmp.Compare)
	w = entryWrites(w, tablePeerIndex, inverse(have.peers), inverse(want.peers), bpf.Address.Compare)
	if have.node != want.node {
		w = append(w, write{tableNode, uint32(0), want.node})
	}
	oldHolders, newHolders := holderChanges(have.holders, want.holders)
	w = entryWrites(w, tableHolders, oldHolders, newHolders, cmp.Compare)
	w = rowWrites(w, have.rows, want.rows)
	w = entryWrites(w, tableQUICNodes, have.quicNodes, want.quicNodes, cmp.Compare)
	if have.quic != want.quic {
		w = append(w, write{tableQUIC, uint32(0), want.quic})
	}
	if have.limits != want.limits {
		w = append(w, write{tableLimits, uint32(0), want.limits})
	}
	w = entryWrites(w, tableSources, have.sources, want.sources, compareSources)
	w = entryWrites(w, tableBackends, have.backends, want.backends, cmp.Compare)
	w = ringWrites(w, have.rings, want.rings)
	w = entryWrites(w, tableHosts, have.hosts, want.hosts, compareHosts)
	w = entryWrites(w, tableServices, have.services, want.services, cmp.Compare)
	w = entryWrites(w, tableRoutes, have.routes, want.routes, netip.Addr.Compare)
	w = entryWrites(w, tableVIPs, have.vips, want.vips, cmp.Compare)
	w = entryWrites(w, tableVIPTable, have.vipTable, want.vipTable, cmp.Compare)

	w = deletes(w, tableVIPTable, have.vipTable, want.vipTable, cmp.Compare)
	w = deletes(w, tableVIPs, have.vips, want.vips, cmp.Compare)
	w = deletes(w, tableRoutes, have.routes, want.routes, netip.Addr.Compare)
	w = deletes(w, tableSources, have.sources, want.sources, compareSources)
	w = deletes(w, tableServices, have.services, want.services, cmp.Compare)
	w = deletes(w, tableRings, have.rings, want.rings, cmp.Compare)
	w = deletes(w, tableHosts, have.hosts, want.hosts, compareHosts)
	w = deletes(w, tableBackends, have.backends, want.backends, cmp.Compare)
	w = deletes(w, tableQUICNodes, have.quicNodes, want.quicNodes, cmp.Compare)
	w = deletes(w, tableHolders, oldHolders, newHolders, cmp.Compare)
	w = deletes(w, tablePeerIndex, inverse(have.peers), inverse(want.peers), bpf.Address.Compare)
	w = deletes(w, tablePeers, have.peers, want.peers, cmp.Compare)
	w = deletes(w, tableBinds, have.binds, want.binds, compareBinds)
	return deletes(w, tableSlots, have.slots, want.slots, cmp.Compare)
}

// rowWrites appends a write for each row that has changed.
func rowWrites(w []write, have, want []uint64) []write {
	for row, owners := range want {
		if have[row] != owners {
			w = slices.Grow(w, len(want)-row) // grow once up front, as a new epoch changes thousands of rows
			w = append(w, write{tableRows, uint32(row), owners})
		}
	}
	return w
}

// entryWrites appends a write for each entry that is new or has changed, in key order.
func entryWrites[K comparable, V comparable](w []write, table string, have, want map[K]V, order func(a, b K) int) []write {
	for _, k := range slices.SortedFunc(maps.Keys(want), order) {
		if v, ok := have[k]; !ok || v != want[k] {
			w = append(w, write{table, k, want[k]})
		}
	}
	return w
}

// ringWrites appends a write for each ring that is new or has changed.
func ringWrites(w []write, have, want map[uint32]plannedRing) []write {
	for _, service := range slices.Sorted(maps.Keys(want)) {
		if ring := want[service]; !have[service].equal(ring) {
			w = append(w, write{tableRings, service, ring})
		}
	}
	return w
}

func deletes[K comparable, V any](w []write, table string, have, want map[K]V, order func(a, b K) int) []write {
	for _, k := range slices.SortedFunc(maps.Keys(have), order) {
		if _, ok := want[k]; !ok {
			w = append(w, write{table, k, nil})
		}
	}
	return w
}

// record applies a completed write to t.
func (t *tables) record(w write) {
	switch w.table {
	case tableNode:
		t.node = w.value.(bpf.Node)
	case tableRows:
		t.rows[w.key.(uint32)] = w.value.(uint64)
	case tablePeers:
		recordIn(t.peers, w)
	case tableHolders:
		recordIn(t.holders, w)
	case tableQUIC:
		t.quic = w.value.(bpf.QUICSettings)
	case tableQUICNodes:
		recordIn(t.quicNodes, w)
	case tableVIPs:
		recordIn(t.vips, w)
	case tableVIPTable:
		recordIn(t.vipTable, w)
	case tableBinds:
		recordIn(t.binds, w)
	case tableSlots:
		recordIn(t.slots, w)
	case tableRoutes:
		recordIn(t.routes, w)
	case tableLimits:
		t.limits = w.value.(bpf.Limits)
	case tableSources:
		recordIn(t.sources, w)
	case tableServices:
		recordIn(t.services, w)
	case tableBackends:
		recordIn(t.backends, w)
	case tableHosts:
		recordIn(t.hosts, w)
	case tableRings:
		recordIn(t.rings, w)
	}
}

func recordIn[K comparable, V any](m map[K]V, w write) {
	if w.value == nil {
		delete(m, w.key.(K))
	} else {
		m[w.key.(K)] = w.value.(V)
	}
}

func inverse[K, V comparable](m map[K]V) map[V]K {
	out := make(map[V]K, len(m))
	for k, v := range m {
		out[v] = k
	}
	return out
}

func compareHosts(a, b bpf.Host) int {
	return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Service, b.Service))
}

func compareBinds(a, b bpf.BindKey) int {
	return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Protocol, b.Protocol))
}
