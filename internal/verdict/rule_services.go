package verdict

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Without NAT, a node sees only what clients send. If a backend's replies are lost, its clients repeat their SYNs and
// send nothing else. A SYN flood also consists of SYNs alone, but the hash spreads it over all backends by their
// weights. So the rule names a backend only if all of this is true:
//
//   - The backend gets almost no later segments, that is, segments other than SYNs.
//   - Its siblings open so many connections that the hash must have given it some as well.
//   - It gets more SYNs than its weight explains.
const (
	// minExpected is how many connections the backend should have got. The chance that it got none is below e^-16.
	minExpected = 16
	// minEvidence is the threshold of a sequential probability ratio test (Wald, 1945). The test decides whether the
	// backend gets its share of the SYNs, or repeatedSYNs times as many. Random SYNs pass it with a chance below e^-16.
	minEvidence  = 16
	repeatedSYNs = 2
	// minLater is the number of later segments in the shortest connection: an ACK, and a FIN or an RST.
	minLater = 2
	// strayShare is how many later segments a stalled backend may get for each connection that it should have got.
	// Scanners and the clients of older connections send them.
	strayShare = 0.25
	// doubtfulSYNs is the length of a stall from which a backend no longer serves as a standard for its siblings.
	doubtfulSYNs = 10
	// stallMemory is how long a stall lasts without a SYN.
	stallMemory = 10 * time.Minute

	kindStalled = "stalled"
)

// A Stall describes the time since a backend of an L4 service last got a normal amount of later segments.
type Stall struct {
	Pool         string  `json:"pool"`
	SYNs         float64 `json:"syns"`
	Later        float64 `json:"later"`
	SiblingSYNs  float64 `json:"sibling_syns"`
	SiblingLater float64 `json:"sibling_later"`
	Expected     float64 `json:"expected"` // SiblingSYNs, scaled to the weight of the backend
	Evidence     float64 `json:"evidence"` // the logarithm of the likelihood ratio; see minEvidence
}

func (s *Stall) add(more Stall) {
	s.Pool = more.Pool
	s.SYNs += more.SYNs
	s.Later += more.Later
	s.SiblingSYNs += more.SiblingSYNs
	s.SiblingLater += more.SiblingLater
	s.Expected += more.Expected
	s.Evidence += more.Evidence
}

// stalledBackends names the backends of L4 services that complete no connections while their siblings do.
func (r *Report) stalledBackends() (problems []api.Problem) {
	for _, service := range slices.Sorted(maps.Keys(r.Stalls)) {
		for _, address := range slices.Sorted(maps.Keys(r.Stalls[service])) {
			s := r.Stalls[service][address]
			if s.Expected < minExpected || s.Evidence < minEvidence || s.SiblingLater < minLater*s.SiblingSYNs {
				continue
			}
			problems = append(problems, api.Problem{
				Subject: api.BackendSubject(terms.BackendID{Pool: s.Pool, Address: address}), Kind: kindStalled,
				Text: fmt.Sprintf("completes no connections of service %s, although other backends do: "+
					"clients have sent it %.0f SYNs and almost nothing else", service, s.SYNs),
				Do: "on the backend, check rp_filter, the firewall and the route to the clients; " +
					"on its routers, permit its replies from the VIP",
			})
		}
	}
	return problems
}

// Services follows the counters of the TCP services without NAT on one node. The zero value is usable. It is not safe
// for concurrent use.
type Services struct {
	backends map[string]map[string]*serviceBackend // by service and address
}

type serviceBackend struct {
	last        steering.BackendTraffic
	syns, later float64 // between the last two readings
	incomplete  float64
	stall       Stall
	lastSYN     time.Time
}

// Add records a reading of the counters of all services. Readings should be a few seconds apart, which is longer than a
// handshake takes. Add forgets the services and backends that the reading lacks.
func (s *Services) Add(now time.Time, reading []steering.ServiceTraffic) {
	all := make(map[string]map[string]*serviceBackend, len(reading))
	for _, service := range reading {
		before, backends := s.backends[service.Name], make(map[string]*serviceBackend, len(service.Backends))
		sameWeights := len(before) == len(service.Backends)
		for _, t := range service.Backends {
			b := before[t.ID.Address]
			if b == nil || t.SYNs < b.last.SYNs || t.Later < b.last.Later {
				b, sameWeights = &serviceBackend{last: t}, false
			}
			sameWeights = sameWeights && t.Weight == b.last.Weight
			b.count(now, t)
			if !service.ByFlow || t.Weight == 0 || now.Sub(b.lastSYN) > stallMemory {
				b.stall = Stall{}
			}
			backends[t.ID.Address] = b
		}
		if service.ByFlow && sameWeights {
			compareSiblings(backends)
		}
		all[service.Name] = backends
	}
	s.backends = all
}

func (b *serviceBackend) count(now time.Time, t steering.BackendTraffic) {
	syns, later := float64(t.SYNs-b.last.SYNs), float64(t.Later-b.last.Later)
	b.incomplete += max(0, b.syns-b.later-later) // a handshake may span two readings
	b.last, b.syns, b.later = t, syns, later
	if syns > 0 {
		b.lastSYN = now
	}
}

// siblings sums up the backends with which another one is compared.
type siblings struct{ weight, syns, later float64 }

// asSibling returns what the backend contributes to the standard for the others.
func (b *serviceBackend) asSibling() siblings {
	if b.last.Weight == 0 || b.stall.SYNs >= doubtfulSYNs {
		return siblings{}
	}
	return siblings{float64(b.last.Weight), b.syns, b.later}
}

func compareSiblings(backends map[string]*serviceBackend) {
	var all siblings
	for _, b := range backends {
		own := b.asSibling()
		all = siblings{all.weight + own.weight, all.syns + own.syns, all.later + own.later}
	}
	for _, b := range backends {
		if own := b.asSibling(); b.last.Weight > 0 {
			b.compare(siblings{all.weight - own.weight, all.syns - own.syns, all.later - own.later})
		}
	}
}

// compare extends or ends the stall of the backend.
func (b *serviceBackend) compare(others siblings) {
	step := Stall{Pool: b.last.ID.Pool, SYNs: b.syns, Later: b.later, SiblingSYNs: others.syns, SiblingLater: others.later}
	if others.weight > 0 {
		weight := float64(b.last.Weight)
		share := weight / (weight + others.weight)
		step.Expected = others.syns * weight / others.weight
		step.Evidence = b.syns*math.Log(repeatedSYNs) - (b.syns+others.syns)*math.Log1p((repeatedSYNs-1)*share)
	}
	b.stall.add(step)
	// Without these bounds, a past flood would hide a new fault, and a past fault would outlast its repair.
	b.stall.Evidence = min(max(b.stall.Evidence, -minEvidence), 4*minEvidence)
	if step.Later > max(minLater, step.Expected) || b.stall.Later > strayShare*b.stall.Expected {
		b.stall = Stall{}
	}
}

// Stalls returns the value for Report.Stalls. It leaves out idle backends, whose short stalls would add up in a large
// cluster.
func (s *Services) Stalls() (all map[string]map[string]Stall) {
	for service, backends := range s.backends {
		for address, b := range backends {
			if b.stall.SYNs > 0 {
				merge(&all, map[string]map[string]Stall{service: {address: b.stall}}, addStalls)
			}
		}
	}
	return all
}

func addStalls(sum *map[string]Stall, more map[string]Stall) { merge(sum, more, (*Stall).add) }

// Incomplete returns how many SYNs to a backend cannot have opened a connection, because too few later segments
// followed them. It is a lower bound, and counts from the first reading.
func (s *Services) Incomplete(service, address string) float64 {
	if b := s.backends[service][address]; b != nil {
		return b.incomplete
	}
	return 0
}
