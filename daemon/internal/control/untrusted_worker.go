package control

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

// The supervisor is privileged, and a worker may be compromised. So a worker may only send replies and OpBye. All
// that it can ask for is certificates and a signer, in a Pong.
//
// Conn validates every reply with decode and checkReply. If a reply carries unexpected descriptors (see
// returnsDescriptors), Conn closes them.

// ErrInvalid reports a message that no genuine worker of any version would send.
var ErrInvalid = errors.New("invalid message")

// Upper limits for the values in a worker's messages.
const (
	maxProcesses = 1024
	maxThreads   = 4096
	maxDatagrams = 4096 // UDP addresses that serve HTTP/3
	maxRefused   = 256  // backends in one OpRefused
	maxName      = 253  // bytes in a version string or a domain
	maxDrain     = 24 * time.Hour
	maxReasons   = 32      // entries in each map of stats.HandoverCounts
	maxReason    = 32      // bytes in one reason
	maxCount     = 1 << 40 // connections; low enough that sums cannot overflow
	maxMemory    = 1 << 46 // bytes
	maxSample    = 1e30    // keeps sums of samples finite, as JSON requires
)

// MaxSlots is the upper limit for a slot number that a worker reports.
const MaxSlots = maxProcesses * maxThreads

// checkReply rejects a worker's decoded message if it would mislead the supervisor. Some lists in a message depend on
// what clients have sent. An invalid entry in such a list is just removed, and the message is accepted.
//
// Booleans need no check, nor does text that is only shown to the operator. Descriptors are checked by the code that
// receives them.
func checkReply(reply any) error {
	switch r := reply.(type) {
	case *HelloReply:
		return r.check()
	case *Pong:
		r.LoopAges = r.LoopAges[:min(len(r.LoopAges), maxThreads)]
		r.Certificates = slices.DeleteFunc(r.Certificates, func(c stats.CertificateRequest) bool { return !isDomain(c.Domain) })
		if !isCode(r.Signer) {
			r.Signer = ""
		}
		r.Offenders = r.Offenders[:min(len(r.Offenders), stats.MaxOffenders)]
		r.Active = r.Active[:min(len(r.Active), stats.SampleSize)]
	case *[]terms.BackendID:
		*r = (*r)[:min(len(*r), maxRefused)]
	case *stats.Clients:
		for _, l := range []*[]stats.ClientLoad{&r.Addresses, &r.Networks} {
			*l = slices.DeleteFunc((*l)[:min(len(*l), len(stats.ClientOrders)*stats.TopClients)],
				func(c stats.ClientLoad) bool { return !c.Network.IsValid() })
		}
		r.SanitizeGroups()
	case *stats.Stats:
		correctStats(r)
	case *StatsReply:
		return r.complete()
	case *[]stats.FailedRequest:
		*r = (*r)[:min(len(*r), stats.MaxFailedRequests)]
		for i := range *r {
			(*r)[i].Node = ""
			(*r)[i].Sanitize()
		}
	case *stats.Connections:
		r.Matched, r.List, r.Unanswered = boundCount(r.Matched), r.List[:min(len(r.List), stats.MaxConnections)], nil
	}
	return nil
}

func (h *HelloReply) check() error {
	switch {
	case len(h.Version) > maxName:
		return fmt.Errorf("%w: a version of %d bytes", ErrInvalid, len(h.Version))
	case !Supports(h.Protocol):
		// Do not check the other fields, because they may mean something else in an unsupported protocol version.
		return nil
	case h.Processes < 1 || h.Processes > maxProcesses || h.Threads < 1 || h.Threads > maxThreads:
		return fmt.Errorf("%w: %d processes of %d threads", ErrInvalid, h.Processes, h.Threads)
	case len(h.Datagrams) > maxDatagrams:
		return fmt.Errorf("%w: %d addresses with HTTP/3", ErrInvalid, len(h.Datagrams))
	}
	h.Drain = min(max(h.Drain, 0), maxDrain.Milliseconds())
	for _, text := range strings.Fields(h.Disks) {
		if timeout, err := time.ParseDuration(text); err != nil || timeout < 0 {
			return fmt.Errorf("%w: %.20q is no timeout of a disk", ErrInvalid, text)
		}
	}
	for _, s := range h.Datagrams {
		// Verify s.Actual, because the supervisor will use its privileges to bind more sockets to that address.
		if !BoundFor(s.Bind, s.Actual) || len(s.Numbers) > h.Threads {
			return fmt.Errorf("%w: %d UDP sockets on %s for %s", ErrInvalid, len(s.Numbers), s.Actual, s.Bind)
		}
	}
	return nil
}

// BoundFor reports whether a socket bound to the configured address `name` could have the local address `actual`. The
// two differ, for example, if the configured port is 0.
func BoundFor(name, actual netip.AddrPort) bool {
	const firstEphemeral = 1024 // binding port 0 never yields a privileged port
	want, have := name.Addr().Unmap().WithZone(""), actual.Addr().Unmap().WithZone("")
	return name.IsValid() && (have == want || want == netip.IPv6Unspecified() && have == netip.IPv4Unspecified()) &&
		(actual.Port() == name.Port() || name.Port() == 0 && actual.Port() >= firstEphemeral)
}

// isDomain reports whether name contains only characters that are valid in host names. This matters because it ends up
// in URLs, file names and command arguments.
func isDomain(name string) bool {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_."
	return name != "" && len(name) <= maxName && name[0] != '-' && name[0] != '.' && strings.Trim(name, letters) == ""
}

func correctStats(s *stats.Stats) {
	s.Connections, s.Requests = max(s.Connections, 0), max(s.Requests, 0)
	s.Memory, s.MemoryLimit = min(max(s.Memory, 0), maxMemory), min(max(s.MemoryLimit, 0), maxMemory)
	if h := s.Handover; h != nil {
		h.Moved, h.Pending, h.Aborted = boundCount(h.Moved), boundCount(h.Pending), boundCount(h.Aborted)
		h.Lingering, h.Ended = boundReasons(h.Lingering), boundReasons(h.Ended)
	}
	s.Samples = slices.DeleteFunc(s.Samples, func(x stats.Sample) bool {
		return len(x.Labels)%2 != 0 || math.Abs(x.Value) > maxSample || isOversized(x.Timing)
	})
	s.RestoreDerived()
	s.Samples = stats.BoundOwn(s.Samples)
	for _, b := range []*stats.Breakdown{&s.Routes, &s.Hosts} {
		b.Series = slices.DeleteFunc(b.Series[:min(len(b.Series), stats.MaxSeries+1)], func(x stats.Series) bool {
			return len(x.Name) > stats.MaxSeriesName || x.Seconds < 0 || x.Seconds > maxSample || len(x.Buckets) > len(stats.TimingCounts{})
		})
	}
	s.Failures = slices.DeleteFunc(s.Failures[:min(len(s.Failures), stats.MaxFailures)], func(f stats.Failure) bool {
		return max(len(f.Route), len(f.Pool), len(f.Backend)) > stats.MaxSeriesName || f.Reason != "" && !isCode(string(f.Reason))
	})
	s.Attempts = slices.DeleteFunc(s.Attempts[:min(len(s.Attempts), stats.MaxAttempts)], func(a stats.Attempts) bool {
		isKnown := a.Kind == stats.RequestAttempts || a.Kind == stats.ConnectionAttempts || a.Kind == stats.HandshakeAttempts
		return !isKnown || !stats.IsPlainHost(a.Host) || max(len(a.Listener), len(a.Route), len(a.Cause.Pool)) > stats.MaxSeriesName ||
			a.Cause.Route+a.Cause.Backend != "" || a.Cause.Reason != "" && !isCode(string(a.Cause.Reason))
	})
	s.Overloads = slices.DeleteFunc(s.Overloads[:min(len(s.Overloads), stats.MaxOverloads)], func(o stats.Overload) bool {
		// Drop addresses with an IPv6 zone, because a zone can hold arbitrary text.
		maps.DeleteFunc(o.Clients, func(a netip.Addr, _ int) bool { return a.Zone() != "" })
		return len(o.Pool) > stats.MaxSeriesName || len(o.Clients) > stats.MaxHeavyClients
	})
	s.Cuts = slices.DeleteFunc(s.Cuts[:min(len(s.Cuts), stats.MaxDrainCuts)], func(c stats.DrainCuts) bool {
		return len(c.Drain) > stats.MaxSeriesName || c.Streams != boundCount(c.Streams) || c.Requests != boundCount(c.Requests)
	})
	for i := range s.Backends {
		b := &s.Backends[i]
		b.Active, b.Connections = max(b.Active, 0), max(b.Connections, 0)
		b.Workers, b.Ejecting = 0, 0 // ignore the worker's values: the supervisor computes these fields
		maps.DeleteFunc(b.Reasons, func(r lb.Reason, _ uint64) bool { return len(b.Reasons) > maxReasons || !isCode(string(r)) })
		if isOversized(b.Latency) {
			b.Latency = nil
		}
	}
}

func isOversized(t *stats.Timing) bool {
	return t != nil && (math.Abs(t.Sum) > maxSample || len(t.Counts) > len(stats.TimingCounts{}))
}

func boundCount(n int) int { return int(min(max(int64(n), 0), maxCount)) }

// boundReasons returns only the valid entries of counts, because the reasons end up on terminals and in metric labels.
func boundReasons(counts map[string]int) map[string]int {
	valid := map[string]int{}
	for _, reason := range slices.Sorted(maps.Keys(counts)) {
		if isCode(reason) && counts[reason] > 0 && len(valid) < maxReasons {
			valid[reason] = boundCount(counts[reason])
		}
	}
	return valid
}

func isCode(reason string) bool {
	return reason != "" && len(reason) <= maxReason && strings.Trim(reason, "abcdefghijklmnopqrstuvwxyz0123456789_") == ""
}

// returnsDescriptors reports whether the reply to an operation may have descriptors.
func returnsDescriptors(op string) bool {
	return op == OpHeld || op == OpConfig || op == OpSteering || op == OpDescriptor
}
