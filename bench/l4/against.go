package main

import (
	"encoding/binary"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/siphash"
)

// loadOther loads another build, whose measure_bpfel.o is in a file. It may lack maps and programs,
// but its structs must be the same.
func (b *bench) loadOther(file string, own *ebpf.CollectionSpec) (*bench, error) {
	spec, err := ebpf.LoadCollectionSpec(file)
	if err != nil {
		return nil, err
	}
	other := &bench{rounds: b.rounds, packets: b.packets}
	for name, m := range own.Maps {
		if spec.Maps[name] == nil {
			spec.Maps[name] = m.Copy()
		}
	}
	for name := range own.Programs {
		if spec.Programs[name] == nil { // loaded, but not measured
			spec.Programs[name] = own.Programs["empty"].Copy()
		}
	}
	return other, other.load(spec)
}

// publishedFlows is the number of clients whose connections from the port connected are published,
// if the row of a case has bpf.RowPublished. The peer other holds them.
const publishedFlows = 2000

// publish writes these flows, and marks their rows.
func (b *bench) publish(rows []uint64) error {
	for n := range uint32(publishedFlows) {
		hash := hashOf(n, connected, 80)
		rows[hash>>32%bpf.Rows] |= bpf.PublishedBit(hash)
		if err := b.Holders.Put(hash, uint32(3)); err != nil {
			return err
		}
	}
	return nil
}

// hashOf returns the flow hash of a TCP connection from client n to the IPv4 VIP.
func hashOf(n uint32, sport, dport uint16) uint64 {
	tuple := binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32(firstClient[:])+n)
	tuple = binary.BigEndian.AppendUint32(append(tuple, vips[4].AsSlice()...), uint32(sport)<<16|uint32(dport))
	return siphash.NewKey([16]byte{0: 1, 8: 2}).Sum(append(tuple, unix.IPPROTO_TCP)) // the seed of fill
}
