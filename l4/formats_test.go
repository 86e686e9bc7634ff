package l4

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	t.Parallel()
	reasons := map[string]int{}
	for i, r := range bpf.Reasons {
		reasons[r.Name] = i
	}
	// A migration copies a map if its name and sizes are the same, so its members must keep their places.
	layouts := map[string]map[string]bool{}
	for name, m := range golden.Must(bpf.Spec()).Maps {
		if slices.Contains(notCopied, name) {
			continue
		}
		var text strings.Builder
		for ; m != nil; m = m.InnerMap {
			name += fmt.Sprintf(" %s %d %d", m.Type, m.KeySize, m.ValueSize)
			writeType(&text, m.Key)
			writeType(&text, m.Value)
		}
		layouts[name] = map[string]bool{}
		for line := range strings.Lines(text.String()) {
			if !strings.Contains(line, " unused") {
				layouts[name][strings.TrimSpace(line)] = true
			}
		}
	}
	golden.Check(t,
		golden.Format{Name: "maps.json", Write: golden.Stable("", layouts).Write, Read: func(t *testing.T, text []byte) {
			var released map[string]json.RawMessage
			if err := json.Unmarshal(text, &released); err != nil {
				t.Fatal(err)
			}
			for name, members := range released {
				if now, isCopied := layouts[name]; isCopied {
					t.Run(name, func(t *testing.T) { golden.Keeps(t, members, now) })
				}
			}
		}},
		golden.Stable("entries.json",
			map[string]any{"counters": reasons, "NAT key": golden.Offsets[bpf.NATTuple](), "NAT flow": golden.Offsets[bpf.NATEntry]()}),
		golden.Stable("packets.json", goldenPackets(t)),
	)
}

// goldenPackets returns what nodes and agents send each other, and where they send some flows.
func goldenPackets(t *testing.T) map[string]any {
	packets := map[string]any{"heartbeat": hex.EncodeToString(question(edge1.Address, 7))}
	note := func(name string, r *rig, frame []byte) {
		verdict, reason, out := r.run(frame)
		if verdict != redirect {
			r.t.Fatalf("%s: verdict %d for %s", name, verdict, reason)
		}
		if strings.HasPrefix(name, "tunnel") {
			clear(out[40:42]) // no node reads the outer checksum, which has a test of its own
		}
		packets[name] = hex.EncodeToString(out)
	}
	t.Run("between nodes", func(t *testing.T) { // returns its kernels to the pool
		node := newRig(t, edge1).apply(steeringOf(edge1, only(idle(edge1), edge2, edge3), only(edge2), only(edge3)))
		for port := range 8 {
			note(fmt.Sprint("tunnel ", port), node, to(vip4, 1000+port, "A"))
			note(fmt.Sprint("tunnel with IPv6 ", port), node, to(vip6, 1000+port, "S"))
		}
		note("reply to a heartbeat", newRig(t, edge2).apply(steeringOf(edge2, only(edge1, edge2))), question(edge1.Address, 7))
	})

	f, node := newFarm(t, b1, b2, b3), newRig(t, edge1)
	f.forward = "gue"
	f.serve(node)
	note("to a backend", node, to(web4, 1, "S"))
	var hosts []int
	for port := range 30 {
		hosts = append(hosts, f.open(node, 100+port))
	}
	packets["backends"] = hosts
	f.serve(node, (hosts[0]+1)%3)
	var messages []string
	f.tamper = func(message []byte) { messages = append(messages, hex.EncodeToString(message)) }
	f.send(node, to(web4, 100, "A"))
	packets["messages of a search"] = messages
	return packets
}
