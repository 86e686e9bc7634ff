package l4

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// ticksPerSecond is the rate of the programs' clock.
const ticksPerSecond = 4

// A planner derives tables from a Steering. It caches the rows of each epoch, which are
// expensive to compute.
type planner struct {
	address  netip.Addr                   // this node's address
	owners   map[uint64][]int16           // row owners, keyed by epoch digest
	cookie   func(fd int) (uint64, error) // returns the cookie of a socket
	last     *derivation                  // cached, because the epochs rarely change
	failover *failoverRows                // cached, because the failover owners rarely change
}

// derivation holds the rows computed from a list of epochs, along with the intermediate results. It is immutable.
type derivation struct {
	digests []uint64 // one digest per epoch
	gone    []string // names of dead members
	members []steering.Member
	chains  []chain  // each row's owners, as indexes into members
	local   []uint16 // index of each member in the BPF map "peers"
	rows    []uint64 // as the programs read them
}

// plan returns the tables for s. A peer, VIP or socket keeps its number. The number of a removed object is reused only
// after the removal has been applied.
func (p *planner) plan(s steering.Steering, have tables) (tables, error) {
	if len(s.Tags) > 2 {
		return tables{}, fmt.Errorf("%d tags are too many: at most 2", len(s.Tags))
	}
	if over := s.Excesses(); len(over) > 0 {
		return tables{}, over[0]
	}
	want := newTables(nil)
	if err := p.planSlots(s.Binds, have, &want); err != nil {
		return tables{}, err
	}
	if err := p.planRows(s, have, &want); err != nil {
		return tables{}, err
	}
	p.planHolders(s, have, &want)
	p.planQUIC(s, have, &want)
	planSources(s.Sources, &want)
	want.limits = bpf.Limits{Packets: uint32(s.Limits.Packets), SYNs: uint32(s.Limits.SYNs)}
	copy(want.limits.IPv6Mask[:], net.CIDRMask(s.Limits.IPv6Prefix, 128))
	numbers, err := p.planServices(s, have, &want)
	if err != nil {
		return tables{}, err
	}
	if err := planVIPs(s, numbers, have, &want); err != nil {
		return tables{}, err
	}
	want.node = p.planNode(s, have, want)
	if leavesSlotsToQueues(s) {
		clear(want.binds)
	}
	return want, nil
}

// leavesSlotsToQueues reports whether a connection's slot should depend on the card's receive queue. In that case a
// program on the listening sockets selects the slot, instead of sk_lookup.
//
// The result is always false on a node with tunnels. Many cards put all of a peer's tunnel packets into one queue, so
// all connections from that peer would end up in the same slots.
func leavesSlotsToQueues(s steering.Steering) bool {
	return len(s.Tags) == 0 && len(s.Binds) > 0 && !slices.ContainsFunc(s.Binds, func(b steering.SteeredBind) bool { return !b.ByQueue })
}

func (p *planner) planNode(s steering.Steering, have, want tables) bpf.Node {
	n := bpf.Node{
		Seed:            [2]uint64{binary.LittleEndian.Uint64(s.Seed[:8]), binary.LittleEndian.Uint64(s.Seed[8:])},
		TransitionUntil: have.node.TransitionUntil,
		ConvergingUntil: have.node.ConvergingUntil,
		Flags:           have.node.Flags & (bpf.NodeCapturing | bpf.NodeVeth),
	}
	if p.address.IsValid() {
		n.Address = bpf.AddressOf(p.address)
	}
	n.OuterIP = 20
	if s.ForwardLimit > 0 {
		n.ForwardLimit = uint32(max(1, s.ForwardLimit/ticksPerSecond))
	}
	if p.address.Is6() {
		n.OuterIP = 40
	}
	binary.BigEndian.PutUint16(n.View[:], viewOf(s))
	for i, tag := range s.Tags {
		n.Flags |= bpf.NodeTunnels
		binary.BigEndian.PutUint32(n.Tag[i][:], tag)
	}
	if len(s.Tags) == 1 {
		n.Tag[1] = n.Tag[0]
	}
	if len(want.binds) > 0 {
		n.Flags |= bpf.NodeServes
	}
	if len(s.Sources)+len(s.Listed) > 0 || s.Limits.Packets > 0 || s.Limits.SYNs > 0 {
		n.Flags |= bpf.NodeGuarded
	}
	return n
}

// planSlots gives each socket an index, and lists the live sockets of each bind at the positions of their slots.
func (p *planner) planSlots(binds []steering.SteeredBind, have tables, want *tables) error {
	index := inverse(have.slots)
	free := freeNumbers(have.slots, bpf.Slots, 0)
	for _, b := range binds {
		all := slices.Repeat([]uint16{bpf.NoSlot}, len(b.Sockets))
		live := slices.Clone(all)
		for i, fd := range b.Sockets {
			if fd < 0 {
				continue
			}
			cookie, err := p.cookie(fd)
			if err != nil {
				return fmt.Errorf("identify the listening socket of slot %d of %s: %w", i, b.Bind, err)
			}
			at, known := index[cookie]
			if !known {
				at, known = free()
				if !known {
					return fmt.Errorf("more than %d listening sockets", bpf.Slots)
				}
				index[cookie] = at
			}
			want.slots[at] = cookie
			all[i] = uint16(at)
			if i < len(b.Live) && b.Live[i] {
				live[i] = uint16(at)
			}
		}
		if !hasSocket(live) {
			live = all // as a last resort, use all slots, in case one of them still works
		}
		if !hasSocket(live) {
			continue // without a socket, the kernel refuses connections
		}
		var value bpf.Bind
		value.Count = uint32(copy(value.Slot[:], live))
		want.binds[bindKey(b.Bind)] = value
	}
	return nil
}

func hasSocket(slots []uint16) bool {
	return slices.ContainsFunc(slots, func(slot uint16) bool { return slot != bpf.NoSlot })
}

// bindKey returns the map key for a listening address. 0.0.0.0 stands for every IPv4 address, and :: for every address.
func bindKey(b netip.AddrPort) bpf.BindKey {
	return bpf.BindKey{Address: bpf.AddressOf(b.Addr()), Port: b.Port(), Protocol: uint8(terms.TCP)}
}

// planRows numbers the peers, and writes the rows with these numbers.
func (p *planner) planRows(s steering.Steering, have tables, want *tables) error {
	if p.address.IsValid() {
		want.peers[bpf.Self] = bpf.AddressOf(p.address)
	}
	d := p.derive(s.Epochs, s.Gone)
	local, err := p.number(d.members, s.Self, have, want)
	if err != nil {
		return err
	}
	if d.rows == nil || !slices.Equal(local, d.local) {
		d = &derivation{digests: d.digests, gone: d.gone, members: d.members, chains: d.chains, local: local, rows: d.pack(local)}
	}
	p.last, want.rows = d, d.rows
	if len(s.Withdrawn)+len(s.RecentlyWithdrawn) > 0 && len(s.Epochs) > 0 {
		want.rows = p.withFailoverOwners(s, d)
	}
	return nil
}

// derive computes each row's chain of current and previous owners from the epochs. It returns the cached result if
// nothing has changed.
func (p *planner) derive(epochs []steering.Epoch, gone []string) *derivation {
	var digests []uint64
	for _, e := range epochs {
		digests = append(digests, e.Digest())
	}
	if p.last != nil && slices.Equal(p.last.digests, digests) && slices.Equal(p.last.gone, gone) {
		return p.last
	}
	d := &derivation{digests: digests, gone: gone}
	if len(epochs) > 0 {
		d.members, d.chains = chains(epochs, gone, p.ownersOf)
		p.forget(epochs)
	}
	return d
}

// pack returns the rows as the programs read them. Without an epoch, this node owns all rows.
func (d *derivation) pack(local []uint16) []uint64 {
	rows := make([]uint64, steering.Rows)
	for row := range rows {
		if len(d.chains) == 0 {
			rows[row] = bpf.Self
		} else {
			rows[row] = d.chains[row].pack(local)
		}
	}
	return rows
}

// number returns the index of each member in the BPF map "peers".
func (p *planner) number(members []steering.Member, self string, have tables, want *tables) ([]uint16, error) {
	index := inverse(have.peers)
	free := freeNumbers(have.peers, bpf.Peers, bpf.Self+1)
	local := make([]uint16, len(members))
	for i, m := range members {
		if m.Name == self || p.address.IsValid() && m.Address.Unmap() == p.address {
			// A member with this node's address cannot be distinguished from this node. addressProblems reports the
			// conflict.
			local[i] = bpf.Self
			continue
		}
		if p.otherVersion(m) {
			continue // the member owns no row
		}
		address := bpf.AddressOf(m.Address)
		at, known := index[address]
		if !known || at == bpf.Self {
			at, known = free()
			if !known {
				return nil, fmt.Errorf("%d members are too many: at most %d", len(members), bpf.Peers-2)
			}
			index[address] = at
		}
		local[i] = uint16(at)
		want.peers[at] = address
	}
	return local, nil
}

func (p *planner) ownersOf(e steering.Epoch) []int16 {
	digest := e.Digest()
	if p.owners[digest] == nil {
		members := slices.Clone(e.Members)
		for i, m := range members {
			if p.otherVersion(m) {
				members[i].Weight, members[i].Trial = 0, 0
			}
		}
		p.owners[digest] = Owners(members)
	}
	return p.owners[digest]
}

// otherVersion reports whether a member has an address of the other IP version. This node's tunnel packets cannot reach
// such a member, so that member's share of the rows goes to the other members.
func (p *planner) otherVersion(m steering.Member) bool {
	return m.Address.Unmap().Is4() != p.address.Is4()
}

// addressProblems reports members whose address conflicts with this node's address.
func (p *planner) addressProblems(s steering.Steering) (problems []string) {
	if len(s.Epochs) == 0 {
		return nil
	}
	for _, m := range s.Epochs[0].Members {
		switch {
		case m.Name == s.Self:
		case p.otherVersion(m):
			problems = append(problems,
				fmt.Sprintf("member %s has the address %s, but this node has %s: "+
					"nodes with different IP versions cannot forward packets to each other (node.address)", m.Name, m.Address, p.address))
		case m.Address.Unmap() == p.address:
			problems = append(problems,
				fmt.Sprintf("member %s has the same address as this node, %s, so packets can reach the wrong node (node.address)",
					m.Name, p.address))
		}
	}
	return problems
}

// forget removes the cached rows of epochs that are no longer listed.
func (p *planner) forget(epochs []steering.Epoch) {
	for digest := range p.owners {
		if !slices.ContainsFunc(epochs, func(e steering.Epoch) bool { return e.Digest() == digest }) {
			delete(p.owners, digest)
		}
	}
}

// planRoutes returns the tables for a node without BPF programs, to which the limits of the maps do not apply.
func planRoutes(s steering.Steering, have tables) tables {
	want := newTables(have.rows)
	for _, v := range s.VIPs {
		want.routes[v.Addr.Unmap()] = true
	}
	return want
}

// planVIPs plans two tables. The table "vips" holds numbered lists of ports, and vipTable maps each VIP address to the
// number of its list. A list is never changed in place. The new version gets a new number, so that a single write to
// vipTable switches over to it.
func planVIPs(s steering.Steering, services map[steering.VIP]uint32, have tables, want *tables) error {
	served := portsOf(s, services)
	places := map[bpf.Address]uint32{}
	for place, e := range have.vipTable {
		places[e.Address] = place
	}
	free := freeNumbers(have.vips, bpf.VIPs, 1)
	for _, address := range slices.SortedFunc(maps.Keys(served), bpf.Address.Compare) {
		place, known := places[address]
		number := have.vipTable[place].VIP
		if !known {
			place, known = freePlace(address, have.vipTable, want.vipTable)
			if !known {
				return fmt.Errorf("the table of VIPs has no room for %s", address.Addr())
			}
			number = 0
		}
		if number == 0 || have.vips[number] != served[address] {
			number, _ = free() // cannot fail: there are twice as many numbers as a Steering may have VIPs
		}
		want.vips[number] = served[address]
		want.vipTable[place] = bpf.VIPEntry{Address: address, VIP: number}
		want.routes[address.Addr()] = true
	}
	return nil
}

// portsOf returns the ports of each VIP address; port 0, which matches all, is last.
func portsOf(s steering.Steering, services map[steering.VIP]uint32) map[bpf.Address]bpf.VIP {
	vips := slices.AppendSeq(slices.Clone(s.VIPs), maps.Keys(services))
	slices.SortFunc(vips, func(a, b steering.VIP) int {
		return cmp.Or(a.Addr.Compare(b.Addr), -cmp.Compare(a.Port, b.Port), cmp.Compare(a.Protocol, b.Protocol))
	})
	served := map[bpf.Address]bpf.VIP{}
	for _, v := range slices.Compact(vips) {
		address := bpf.AddressOf(v.Addr)
		value := served[address]
		port := &value.Port[value.Ports]
		port.Protocol, port.Service = uint8(v.Protocol), uint16(services[v])
		if v.Port == 0 {
			port.More = math.MaxUint16
		}
		if slices.Contains(s.LocalOnly, v) {
			port.Flags |= bpf.ServedLocalOnly
		}
		if slices.Contains(s.RecentlyLocalOnly, v) {
			port.Flags |= bpf.ServedRecentlyLocal
		}
		if slices.Contains(s.Withdrawn, v) {
			port.Flags |= bpf.ServedWithdrawn
		}
		if slices.Contains(s.RecentlyWithdrawn, v) {
			port.Flags |= bpf.ServedRecentlyWithdrawn
		}
		binary.BigEndian.PutUint16(port.Port[:], v.Port)
		switch {
		case slices.Contains(s.QUIC, v):
			port.Flags |= bpf.ServedQUIC
			// IP fragments that carry no port are treated as if they were sent to the port in AnyUDP. QUIC ports drop
			// fragments, so any other UDP port is preferred.
			value.AnyUDP = cmp.Or(value.AnyUDP, port.Port)
		case v.Protocol == terms.UDP:
			value.AnyUDP = port.Port
		default:
			value.AnyTCP = port.Port
		}
		if takesFragments(s, v.Addr) {
			value.Flags |= bpf.VIPFragments
		}
		if slices.Contains(s.DropFragments, v.Addr.Unmap()) {
			value.Flags |= bpf.VIPDropsFragments
		}
		if i := slices.IndexFunc(s.Services, func(one steering.SteeredService) bool { return unmappedVIP(one.VIP) == v }); i >= 0 {
			if last := s.Services[i].LastPort; last > v.Port {
				port.More = last - v.Port
			}
			if s.Services[i].IsNAT() {
				port.Flags |= bpf.ServedNAT
				value.Flags |= bpf.VIPNAT
			}
		}
		value.Ports++
		served[address] = value
	}
	return served
}

// vipAt returns the number and the ports of a VIP address, or zero values.
func (t tables) vipAt(a netip.Addr) (uint32, bpf.VIP) {
	for _, e := range t.vipTable {
		if e.Address == bpf.AddressOf(a) {
			return e.VIP, t.vips[e.VIP]
		}
	}
	return 0, bpf.VIP{}
}

// takesFragments reports whether a VIP has `fragments: hash`, in which case its packets are hashed without their ports.
func takesFragments(s steering.Steering, vip netip.Addr) bool {
	return slices.ContainsFunc(s.Fragments, func(a netip.Addr) bool { return a.Unmap() == vip.Unmap() })
}

// rowHash returns the hash that selects the row of a flow. The hash equals flowHash, but ignores the ports if the VIP
// has `fragments: hash`.
func rowHash(s steering.Steering, t steering.Tuple) uint64 {
	if takesFragments(s, t.Dst.Addr()) {
		t.Src, t.Dst = netip.AddrPortFrom(t.Src.Addr(), 0), netip.AddrPortFrom(t.Dst.Addr(), 0)
	}
	return flowHash(s.Seed, t)
}

// freePlace returns a free table position in the emptier of the address's two hash buckets.
func freePlace(a bpf.Address, taken ...map[uint32]bpf.VIPEntry) (place uint32, ok bool) {
	most := 0
	first, second := bpf.VIPBucketsOf(a)
	for _, bucket := range []uint32{first, second} {
		free := 0
		for i := uint32(bpf.VIPBucket); i > 0; i-- {
			at := bucket*bpf.VIPBucket + i - 1
			if slices.ContainsFunc(taken, func(m map[uint32]bpf.VIPEntry) bool { _, is := m[at]; return is }) {
				continue
			}
			free++
			if free > most {
				place, most = at, free
			}
		}
	}
	return place, most > 0
}

// freeNumbers returns a function that yields each unused number from first to end-1 once.
func freeNumbers[V any](used map[uint32]V, end, first uint32) func() (uint32, bool) {
	next := first
	return func() (uint32, bool) {
		for ; next < end; next++ {
			if _, ok := used[next]; !ok {
				next++
				return next - 1, true
			}
		}
		return 0, false
	}
}
