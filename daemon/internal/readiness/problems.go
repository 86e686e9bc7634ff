package readiness

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/words"
)

const tunnelFix = "permit UDP port 6080 between the nodes, requests and replies, and check that `lbctl status` shows XDP on both"

const excludedText = "its gossip does not reach the other nodes, which serve without it"

// The status reports a node on which repeatedCrashes workers have crashed within CrashMemory.
const (
	CrashMemory     = 5 * time.Minute
	repeatedCrashes = 3
)

// problems explains each withdrawal in the cluster, and any fault on this node that has not led to a withdrawal.
func (t *tracker) problems(all reports, out decision, s State) (problems []api.Problem) {
	names := s.WithdrawnPeers
	if s.Withdrawn {
		names = append([]string{t.self}, names...)
	}
	for _, name := range names {
		text, do := "no other node confirms a fault now", "wait: the node returns after 5 s without a fault, "+
			"or after up to 80 s if the fault has recurred"
		r := all[name]
		if _, lasts := r.Faults[r.Suspicion]; lasts {
			text, do = all.explain(name, append([]Check{r.Suspicion}, out[name]...))
		} else if len(out[name]) > 0 {
			text, do = all.explain(name, out[name])
		} else if r.Cause != "" {
			text = "its last fault was that " + r.Cause
		}
		if name == t.self && s.Excluded {
			text, do = excludedText, "permit the port of cluster.bind between the nodes, for TCP and UDP"
		}
		if r.Suspicion.needsTraffic() {
			text += "; it returns when a trial connection succeeds"
		}
		problems = append(problems, api.Problem{Subject: api.AboutNode.Named(name),
			Text: "is withdrawn and gets no new connections: " + text, Do: do})
	}
	own := all[t.self]
	if _, fails := own.Faults[linkCheck]; fails && !s.Withdrawn {
		text, do := all.explain(t.self, []Check{linkCheck})
		problems = append(problems,
			api.Problem{
				Subject: api.AboutNode.Named(t.self), Text: text + "; it stays in service, because too few other nodes could take over", Do: do,
			})
	}
	if names := all.unreachableFrom(t.self); s.LocalOnly && !s.Withdrawn && names != nil {
		problems = append(problems, api.Problem{Subject: "tunnel", Do: tunnelFix,
			Text: "gets no replies to heartbeats from " + words.SomeOf(names) + ", so this node serves all new connections that it receives"})
	}
	for _, name := range t.bypassed {
		problems = append(problems, api.Problem{Subject: api.AboutNode.Named(name),
			Text: "runs, but has lost contact with this node, so this node forwards no new connections to it",
			Do:   "check the address and the firewall of that node (ip -br address; nft list ruleset)"})
	}
	return problems
}

// CrashProblems returns the problem, if any, of a node on which this many workers have crashed within CrashMemory.
func CrashProblems(node string, crashes int) []api.Problem {
	if crashes < repeatedCrashes {
		return nil
	}
	return []api.Problem{{Subject: api.AboutNode.Named(node),
		Text: fmt.Sprintf("has workers that crash repeatedly: at least %d times in the last %.0f minutes", crashes, CrashMemory.Minutes()),
		Do:   "run `lbctl worker crashes` on that node; if the workers were killed, check its memory limit"}}
}

// explain describes the first cause of a withdrawal, and how to fix that cause.
func (all reports) explain(name string, causes []Check) (text, do string) {
	detail := all[name].Faults[causes[0]]
	if causes[0].severity() == lostLink {
		return "it cannot reply to clients, because " +
			detail, "check the cable, the switch port, its VLAN and the address (ip -br address; ip neigh)"
	}
	if _, is := causes[0].pool(nameCheck); is {
		return "it has no address for " + detail + ", and other nodes have one", "compare /etc/hosts and /etc/resolv.conf of the nodes"
	}
	if at, is := strings.CutPrefix(string(causes[0]), string(handshakeCheck)); is {
		return "it completes no handshake at " + at + ", and other nodes do", handshakeFix(at)
	}
	switch causes[0] {
	case route4Check, route6Check:
		return "it cannot reply to clients, because " + detail, "add a default route, as other nodes have one (ip route; ip -6 route)"
	case workersCheck:
		return "its workers accept no connections, although other nodes' workers do",
			"run `lbctl events` on that node, and check its CPU time and memory"
	case configCheck:
		return detail, "`lbctl status` on that node shows the cause; the node returns when it has the configuration"
	case xdpCheck:
		return "XDP is not attached: " + detail, "run `lbctl doctor` on that node; lbd attaches the program as soon as it can"
	case tunnelCheck:
		if from := all.notReaching(name); from != nil {
			return "the tunnel to it is broken: it does not reply to the heartbeats of " + words.SomeOf(from), tunnelFix
		}
		return "its tunnels are broken: it gets no replies to heartbeats from " + words.SomeOf(all[name].Unreachable), tunnelFix
	}
	pools := poolsOf(causes)
	return fmt.Sprintf("it reaches no backend of the pool %s, and other nodes do", words.SomeOf(pools)),
		"check the network and the firewalls between that node and the backends; `ip neigh` and `lbctl backend list` there show more"
}

// poolsOf returns the sorted names of the pools that the given checks refer to.
func poolsOf(checks []Check) (pools []string) {
	for _, c := range checks {
		for _, kind := range []Check{poolCheck, connectCheck} {
			if pool, is := c.pool(kind); is {
				pools = append(pools, pool)
			}
		}
	}
	slices.Sort(pools)
	return slices.Compact(pools)
}
