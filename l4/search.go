package l4

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"

	"github.com/cilium/ebpf"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/terms"
)

// In a search, the BPF programs ask a service's backends which of them has a given TCP connection (bpf/search.h). User
// space only finds out which backends answer queries (agent_probes.go), and lists these backends for each service.

// searches is the user-space state that supports searches. Datapath.mu guards it.
type searches struct {
	probes *agentProbes // nil until the node has a service that searches
	links  map[int]bool // indexes of the interfaces at which answers arrive
	active bool         // the maps may have entries for services
}

// searchingServices returns the VIPs of the services that use searches, keyed by service number. These are the TCP
// services whose backends reply directly to clients.
func searchingServices(t tables) map[uint32]netip.AddrPort {
	all := map[uint32]netip.AddrPort{}
	for vip, number := range numbersOf(t) {
		if vip.Protocol == terms.TCP && t.services[number].Forward != bpf.ForwardNAT {
			all[number] = netip.AddrPortFrom(vip.Addr, vip.Port)
		}
	}
	return all
}

// startSearches runs after the writes of Apply. It attaches XDP where answers arrive, and probes new backends at once.
func (d *Datapath) startSearches() {
	if d.kernel == nil || len(searchingServices(d.applied)) == 0 {
		return
	}
	if before := len(d.searches.links); len(d.searchInterfaces()) != before {
		d.reconcileAttachments()
		d.refreshNextHops() // next hops depend on where the programs are attached
	}
	if d.searches.probes == nil {
		p, err := newAgentProbes()
		if err != nil {
			d.noteProblem(err)
			return
		}
		d.searches.probes = p
		d.done.Go(p.runAnswers)
		d.done.Go(func() { p.run(d.stop, d.followAgents) })
	}
	d.refreshSearches()
}

// followAgents writes the latest results of the agent probes to the BPF maps.
func (d *Datapath) followAgents() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.refreshSearches()
}

// refreshSearches updates the maps that searches use, after a change to the backends, their next hops or their agents.
func (d *Datapath) refreshSearches() {
	if len(d.applied.services) == 0 && !d.searches.active {
		return
	}
	d.searches.active = len(d.applied.services) > 0
	if p := d.searches.probes; p != nil {
		numbers, silent := d.probeTargets()
		for target, is := range p.follow(silent) {
			b := d.kernel.loadBackend(numbers[target])
			b.Flags &^= bpf.BackendSilent
			if is {
				b.Flags |= bpf.BackendSilent
			}
			d.kernel.storeBackend(numbers[target], b)
		}
	}
	if err := d.kernel.writeSearches(d.applied); err != nil {
		d.missing[fmt.Sprintf("list the backends for searches: %v", err)] = true
	}
}

// probeTargets returns the backends that a search may query. For each, it gives the backend's number, and whether the
// BPF map currently marks it as silent.
func (d *Datapath) probeTargets() (numbers map[agentTarget]uint32, silent map[agentTarget]bool) {
	numbers, silent = map[agentTarget]uint32{}, map[agentTarget]bool{}
	vips := searchingServices(d.applied)
	for n, v := range d.applied.backends {
		b := d.kernel.loadBackend(n)
		if vip, searches := vips[v.service]; searches && b.Flags&bpf.BackendHere == 0 {
			target := agentTarget{v.address.Addr(), vip}
			numbers[target], silent[target] = n, b.Flags&bpf.BackendSilent != 0
		}
	}
	return numbers, silent
}

// writeSearches updates the map entries that depend on the current state of the backends:
//   - the order in which a search asks each service's backends
//   - each service's derivedServiceFlags
//   - the MAC addresses of the other backends, for L2 services in which this node is itself a backend
func (k *kernel) writeSearches(t tables) error {
	members := map[uint32][]numberedBackend{}
	for _, n := range slices.Sorted(maps.Keys(t.backends)) {
		b := k.loadBackend(n)
		members[uint32(b.Service)] = append(members[uint32(b.Service)], numberedBackend{b, uint16(n)})
	}
	var errs []error
	searching, macs := searchingServices(t), map[[6]byte]uint8{}
	for number, s := range t.services {
		if _, searches := searching[number]; searches {
			order := orderOf(members[number])
			errs = append(errs, k.writeOrder(number, order))
			if order.Incomplete != 0 {
				s.Flags |= bpf.ServiceTracks
			}
		}
		if s.Forward == bpf.ForwardL2 && slices.ContainsFunc(members[number], numberedBackend.isHere) {
			s.Flags |= bpf.ServiceShared
			for _, b := range members[number] {
				macs[b.MACs[0]] = 1
			}
		}
		errs = append(errs, k.Services.Put(number, s))
	}
	delete(macs, [6]byte{}) // this node and unresolved backends have a zero MAC address
	return errors.Join(append(errs, writeMap(k.BackendMacs, macs), k.removeOrders(searching))...)
}

type numberedBackend struct {
	bpf.Backend
	number uint16
}

func (b numberedBackend) isHere() bool { return b.Flags&bpf.BackendHere != 0 }

// orderOf returns the order in which a search asks the backends. Backends that take no new flows come first. The ring
// no longer leads to such a backend, so each of its connections can be found only by a search.
func orderOf(backends []numberedBackend) *bpf.Order {
	slices.SortStableFunc(backends, func(a, b numberedBackend) int {
		return cmp.Compare(a.Flags&bpf.BackendTakes, b.Flags&bpf.BackendTakes)
	})
	o := new(bpf.Order)
	var listed []byte
	for _, b := range backends {
		switch {
		case b.Flags&bpf.BackendKeeps == 0:
		case b.isHere():
			o.Here = b.number
		case b.Flags&bpf.BackendSilent != 0 || o.Count == bpf.OrderLength:
			o.Incomplete = 1
		default:
			o.Backend[o.Count] = b.number
			o.Count++
			listed = binary.BigEndian.AppendUint16(listed, b.number)
		}
	}
	o.Digest = crc32.ChecksumIEEE(append(binary.BigEndian.AppendUint16(listed, o.Here), byte(o.Incomplete)))
	return o
}

func (k *kernel) writeOrder(service uint32, o *bpf.Order) error {
	var have bpf.Order
	if k.Orders.Lookup(service, &have) == nil && have == *o {
		return nil
	}
	return k.Orders.Put(service, o)
}

func (k *kernel) removeOrders(keep map[uint32]netip.AddrPort) error {
	var service uint32
	var stale []uint32
	err := k.Orders.NextKey(nil, &service)
	for ; err == nil; err = k.Orders.NextKey(service, &service) {
		if _, searches := keep[service]; !searches {
			stale = append(stale, service)
		}
	}
	err = ignoring(ebpf.ErrKeyNotExist, err)
	for _, service := range stale {
		err = errors.Join(err, k.Orders.Delete(service))
	}
	return err
}

// searchInterfaces returns the names of the Ethernet interfaces that lead to the backends queried during a search. Once
// listed, an interface stays in the list as long as any service uses searches, even if its routes disappear. The reason
// is that attaching XDP may itself take the link down and remove the routes.
func (d *Datapath) searchInterfaces() (names []string) {
	vips := searchingServices(d.applied)
	if len(vips) == 0 || d.searches.links == nil {
		d.searches.links = map[int]bool{}
	}
	for n, v := range d.applied.backends {
		if _, searches := vips[v.service]; searches && d.kernel != nil {
			d.searches.links[int(d.kernel.loadBackend(n).Ifindex)] = true
		}
	}
	maps.DeleteFunc(d.searches.links, func(index int, _ bool) bool {
		return d.host.At(index) == nil || !netdev.IsEthernet(d.host.At(index))
	})
	for _, index := range slices.Sorted(maps.Keys(d.searches.links)) {
		names = append(names, d.host.At(index).Attrs().Name)
	}
	return names
}

// silentNotes names, for each service, a backend that gets new connections although it answers no queries.
func (d *Datapath) silentNotes() (notes []string) {
	for _, s := range d.steering.Services {
		for _, b := range s.Backends {
			target := agentTarget{b.Address, netip.AddrPortFrom(s.VIP.Addr.Unmap(), s.VIP.Port)}
			if b.TakesNew && s.VIP.Protocol == terms.TCP && d.searches.probes.hasFailed(target) {
				notes = append(notes,
					fmt.Sprintf("service %s: %s answers no queries on UDP port %d, so connections can be lost if both the pool "+
						"and their node change; run lbd agent there, and permit that port in both directions",
						s.Name, b.Address, bpf.TunnelPort))
				break
			}
		}
	}
	return notes
}
