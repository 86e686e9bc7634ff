package l4

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
)

const (
	// agentProbeEvery is the shortest pause between rounds of probes. With many targets the pause is longer: 2 s from
	// agentProbeBatch targets on, 3 s from twice as many, and so on.
	agentProbeEvery = time.Second
	agentProbeBatch = 2000
	// agentSilentAfter is the number of unanswered probes after which an agent counts as silent. It can be low, because
	// a false positive only costs some flow table entries.
	agentSilentAfter  = 2
	agentAnswersDelay = 10 * time.Millisecond // time to batch answers before updating the maps
	// agentProbeBuffer is the socket buffer size in bytes. It is large because probes to dead hosts stay in the buffer
	// until ARP or neighbour discovery gives up.
	agentProbeBuffer = 8 << 20
)

// An agentTarget is a backend, with the VIP of its service.
type agentTarget struct {
	backend netip.Addr
	vip     netip.AddrPort
}

// agentProbes finds out which backends run an agent that answers queries. A normal query carries a TCP segment, and
// asks whether the backend has that connection. A probe is a query without a segment, and only tests whether the agent
// answers. The answer counts only if it arrives through this node's XDP program.
type agentProbes struct {
	conn *net.UDPConn
	wake chan struct{} // signalled when a target is added or begins to answer

	mu      sync.Mutex // guards the field below
	targets map[agentTarget]*agentState
}

type agentState struct {
	silent, probed bool
	unanswered     int
}

// newAgentProbes opens its socket in the network namespace of the caller.
func newAgentProbes() (*agentProbes, error) {
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			for _, o := range [][3]int{
				{unix.IPPROTO_IP, unix.IP_TTL, 255}, {unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS, 255}, // as in bpf/query.h
				{unix.IPPROTO_UDP, unix.UDP_NO_CHECK6_RX, 1},
				{unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, agentProbeBuffer}, {unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, agentProbeBuffer},
			} {
				_ = unix.SetsockoptInt(int(fd), o[0], o[1], o[2]) // the host may lack IPv6
			}
		})
	}}
	conn, err := config.ListenPacket(context.Background(), "udp", ":0")
	if err != nil {
		return nil, fmt.Errorf("open the socket for the probes of agents: %w", err)
	}
	return &agentProbes{conn: conn.(*net.UDPConn), wake: make(chan struct{}, 1), targets: map[agentTarget]*agentState{}}, nil
}

// follow sets the targets to probe. `silent` has an entry for each target, which is true if the caller currently treats
// that target as silent (not answering). A new target starts in that state.
//
// follow returns only the targets for which the probes contradict the caller: true if the target has become silent, and
// false if it has begun to answer.
func (p *agentProbes) follow(silent map[agentTarget]bool) (changed map[agentTarget]bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.targets, func(t agentTarget, _ *agentState) bool { _, wanted := silent[t]; return !wanted })
	changed = map[agentTarget]bool{}
	for t, is := range silent {
		if s := p.targets[t]; s == nil {
			p.targets[t] = &agentState{silent: is}
			p.signal()
		} else if s.silent != is {
			changed[t] = s.silent
		}
	}
	return changed
}

func (p *agentProbes) signal() {
	select {
	case p.wake <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// run sends probes until stop closes, and calls changed after targets have begun or ceased to answer.
func (p *agentProbes) run(stop <-chan struct{}, changed func()) {
	var round <-chan time.Time // nil without targets
	for {
		all := false
		select {
		case <-stop:
			return
		case <-round:
			all, round = true, nil
		case <-p.wake:
			time.Sleep(agentAnswersDelay)
		}
		due, total, failed := p.due(all)
		if failed || !all {
			changed()
		}
		_ = p.conn.SetWriteDeadline(time.Now().Add(agentProbeEvery)) // it fails only after close
		for _, t := range due {
			_, _ = p.conn.WriteToUDPAddrPort(probeFor(t.vip), netip.AddrPortFrom(t.backend, bpf.TunnelPort)) // an error counts as silence
		}
		if round == nil && total > 0 {
			round = time.After(agentProbeEvery * time.Duration(1+total/agentProbeBatch))
		}
	}
}

// due returns the targets to probe now: every target if the argument is true, otherwise only the new targets. It also
// returns the total number of targets, and whether any target has just become silent.
func (p *agentProbes) due(all bool) (due []agentTarget, total int, failed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for t, s := range p.targets {
		if s.probed && !all {
			continue
		}
		if s.unanswered >= agentSilentAfter && !s.silent {
			s.silent, failed = true, true
		}
		s.probed = true
		s.unanswered++
		due = append(due, t)
	}
	return due, len(p.targets), failed
}

func probeFor(vip netip.AddrPort) []byte {
	q := bpf.Query{GUE: [4]byte{bpf.QueryWords, bpf.QueryAsk}, Flags: bpf.QueryProbe}
	q.Segment.Dst = bpf.AddressOf(vip.Addr())
	binary.BigEndian.PutUint16(q.Segment.TCP[2:], vip.Port())
	message, _ := binary.Append(nil, binary.LittleEndian, q) // cannot fail, because q has a fixed size
	return message
}

// runAnswers reads answers until the socket closes.
func (p *agentProbes) runAnswers() {
	var q bpf.Query
	message := make([]byte, binary.Size(q))
	for {
		n, from, err := p.conn.ReadFromUDPAddrPort(message)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if _, err := binary.Decode(message[:n], binary.LittleEndian, &q); err != nil || q.GUE != [4]byte{bpf.QueryWords, bpf.QueryAlive} {
			continue
		}
		vip := netip.AddrPortFrom(q.Segment.Dst.Addr(), binary.BigEndian.Uint16(q.Segment.TCP[2:]))
		p.mu.Lock()
		if s := p.targets[agentTarget{from.Addr().Unmap().WithZone(""), vip}]; s != nil {
			if s.silent {
				p.signal()
			}
			s.silent, s.unanswered = false, 0
		}
		p.mu.Unlock()
	}
}

// hasFailed reports whether a target is silent even though it has had enough time to answer.
func (p *agentProbes) hasFailed(t agentTarget) bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.targets[t] != nil && p.targets[t].unanswered > agentSilentAfter
}

func (p *agentProbes) close() error {
	if p == nil {
		return nil
	}
	return p.conn.Close()
}
