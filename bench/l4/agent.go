package main

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cilium/ebpf"

	"github.com/cirque-lb/lb/bpf"
)

// agentTable prints the time that the programs of a backend need for a packet.
func (b *bench) agentTable() error {
	node := bpf.SourceKey{Bits: 128, Address: bpf.AddressOf(peer)}
	if err := errors.Join(b.Agent.Put(uint32(0), bpf.Agent{Role: bpf.AgentAlone, MTU: 1468}),
		b.Sources.Put(node, bpf.Source{Flags: bpf.SourceTrusted})); err != nil {
		return err
	}
	known := from(segment(4, ack), 14+20)
	clear(known[:6]) // a test run receives on lo
	fmt.Printf("%-46s %6s\n", "agent", "ns")
	for _, c := range []struct {
		name    string
		program *ebpf.Program
		frame   []byte
	}{
		{"segment of a connection, l2", b.AcceptPacket, known},
		{"the same by ipip, with its encapsulation here", b.Tunnelled, known},
		{"packet to another address", b.AcceptPacket, edit(slices.Clone(known), 14+16, 99)},
		{"segment that leaves", b.WatchReply, known},
	} {
		if !b.only.MatchString("agent, " + c.name) {
			continue
		}
		var all series
		for range b.rounds {
			verdict, d, err := c.program.Benchmark(c.frame, b.packets, nil)
			if err != nil || int32(verdict) != -1 {
				return fmt.Errorf("agent, %s: verdict %d, %v; the packet must pass", c.name, verdict, err)
			}
			all = append(all, float64(d))
		}
		fmt.Printf("%-46s %6s\n", c.name, cell(all.median(), 0))
	}
	fmt.Println()
	return nil
}
