package l4

import (
	"net/netip"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
)

// explainService repeats the decisions of serve in bpf/search.h. It reports whether the
// flow belongs to a service.
func (e *Explanation) explainService(d *Datapath, hash uint64) bool {
	s := d.serviceOf(e.Tuple)
	if s == nil {
		return false
	}
	vip := s.VIP
	e.VIP, e.LastPort, e.Service = &vip, s.LastPort, s.Name
	e.because("%s is service %s: packets go to its backends by %s", vip.Through(s.LastPort), s.Name, s.Forward)
	if s.IsNAT() && e.explainNAT(d) {
		return true
	}
	flow := hash
	switch from := e.Tuple.Src.Addr(); {
	case s.ByClient:
		hash = clientHash(d.steering.Seed, from)
		e.because("affinity client: all flows of %s go to the same backend, which it keeps until it is idle for %v", from, s.AffinityTimeout)
	case takesFragments(d.steering, vip.Addr):
		hash = clientHash(d.steering.Seed, from)
		e.because("the service accepts fragments, so ports are ignored: all flows of %s go to the same backend", from)
	}
	place := rowOf(hash)
	if !s.IsNAT() {
		e.Row = place
	}
	number := numbersOf(d.applied)[unmappedVIP(vip)]
	ring := d.applied.rings[number]
	if ring == nil || ring[place]&0xffff == 0 {
		e.because("no backend accepts new flows at position %d of the ring: dropped (%s)", place, lb.XDPNoBackend)
		e.explainInactive(s)
		return true
	}
	e.Backend = d.backendAt(ring[place] & 0xffff)
	e.BackendPort = d.applied.backends[uint32(ring[place]&0xffff)].port
	if previous := ring[place] >> 16 & 0xffff; previous != ring[place]&0xffff && d.applied.backends[uint32(previous)].keeps() && !s.IsNAT() {
		e.PreviousBackend = d.backendAt(previous)
	}
	e.because("position %d of the ring belongs to %s", place, e.BackendName())
	if e.PreviousBackend.IsValid() && e.Tuple.Protocol == lb.TCP {
		e.because("the position belonged to %s before: if an open connection is not at its backend, the node asks there first, and then the others", e.PreviousBackend)
	}
	e.explainRecord(d, number, flow, hash)
	e.explainInactive(s)
	return true
}

// explainRecord names the backend in the flow table, if that is not the one of the ring. client is the hash that selects the place.
func (e *Explanation) explainRecord(d *Datapath, service uint32, flow, client uint64) {
	s := d.applied.services[service]
	key, timeout, needs, what := flow, uint32(s.Timeout), uint16(bpf.BackendKeeps), "the flow"
	if s.Flags&bpf.ServiceByClient != 0 {
		key, what = client^bpf.AddressHash(uint64(service), 0), "the client"
		if e.Tuple.Protocol == lb.TCP {
			needs = bpf.BackendTakes
		}
	}
	var bucket [bpf.FlowWays]bpf.FlowEntry
	if d.kernel == nil || d.kernel.Flows.Lookup(uint32(key%bpf.FlowBuckets), &bucket) != nil {
		return
	}
	for _, entry := range bucket {
		b := d.applied.backends[entry.Backend(key)]
		expired := timeout != 0 && entry.Idle(bpf.FlowTime(monotonic())) > timeout
		if b.service == service && b.flags&needs != 0 && !expired && (b.address.Addr() != e.Backend || b.port != e.BackendPort) {
			e.Backend, e.BackendPort = b.address.Addr(), b.port
			e.because("the flow table of this node keeps %s on %s", what, e.BackendName())
		}
	}
}

// serviceOf returns the service at the flow's destination: the one of the port, else the
// one of all ports.
func (d *Datapath) serviceOf(t steering.Tuple) *steering.SteeredService {
	var anyPort *steering.SteeredService
	for i := range d.steering.Services {
		s := &d.steering.Services[i]
		if s.VIP.Addr.Unmap() != t.Dst.Addr().Unmap() || s.VIP.Protocol != t.Protocol {
			continue
		}
		switch port := t.Dst.Port(); {
		case s.VIP.Port == 0:
			anyPort = s
		case s.VIP.Port <= port && port <= max(s.VIP.Port, s.LastPort):
			return s
		}
	}
	if anyPort != nil && d.servedByWorkers(t) {
		return nil
	}
	return anyPort
}

// servedByWorkers reports whether a listener of the workers has exactly the port of the
// flow.
func (d *Datapath) servedByWorkers(t steering.Tuple) bool {
	for _, v := range d.steering.VIPs {
		if v.Addr.Unmap() == t.Dst.Addr().Unmap() && v.Port == t.Dst.Port() && v.Protocol == t.Protocol {
			return true
		}
	}
	return false
}

func (d *Datapath) backendAt(number uint64) netip.Addr {
	if b, ok := d.applied.backends[uint32(number)]; ok {
		return b.address.Addr()
	}
	return netip.Addr{}
}

// maxExplained bounds how many backends an explanation names.
const maxExplained = 20

func (e *Explanation) explainInactive(s *steering.SteeredService) {
	listed := 0
	for _, b := range s.Backends {
		switch {
		case b.TakesNew:
			continue
		case listed == maxExplained:
			e.because("more backends get no new flows")
			return
		case !b.KeepsFlows:
			e.because("%s is down or disabled, so its flows go to other backends", b.ID)
		case b.Weight > 0:
			e.because("%s is drained: it keeps its open connections and gets no new ones", b.ID)
		default:
			e.because("%s gets no flows: its weight is 0, or it is an unused backup", b.ID)
		}
		listed++
	}
}

// serviceSamples returns the traffic and the share of each backend of each service.
func (d *Datapath) serviceSamples() (samples []stats.Sample) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.kernel == nil {
		return nil
	}
	numbers, index := numbersOf(d.applied), inverseBackends(d.applied.backends)
	for _, s := range d.steering.Services {
		number := numbers[unmappedVIP(s.VIP)]
		share := map[uint64]int{}
		for _, place := range d.applied.rings[number] {
			share[place&0xffff]++
		}
		for _, b := range s.Backends {
			n, ok := index[identityOf(b, number)]
			if !ok {
				continue
			}
			got, err := d.kernel.traffic(n)
			if err != nil {
				continue
			}
			labels := []string{"service", s.Name, "backend", b.ID.Address}
			samples = append(samples,
				stats.Sample{Name: "lbd_service_packets_total", Labels: labels, Value: float64(got.Packets)},
				stats.Sample{Name: "lbd_service_bytes_total", Labels: labels, Value: float64(got.Bytes)},
				stats.Sample{Name: "lbd_service_connections_total", Labels: labels, Value: float64(got.Connections)},
				stats.Sample{Name: "lbd_service_share", Labels: labels, Gauge: true, Value: float64(share[uint64(n)]) / steering.Rows})
			if s.IsNAT() {
				samples = append(samples, stats.Sample{Name: "lbd_service_flows", Labels: labels, Gauge: true, Value: float64(d.flows.census().open[n])})
			}
		}
	}
	return samples
}
