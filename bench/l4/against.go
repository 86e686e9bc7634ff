package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/siphash"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// against prints the time of each case as a ratio to that of another build, whose measure_bpfel.o
// is in a file. The builds take turns in each round. The other one may lack maps and programs, but its
// structs must be the same.
func (b *bench) against(file string, own *ebpf.CollectionSpec) error {
	spec, err := ebpf.LoadCollectionSpec(file)
	if err != nil {
		return err
	}
	other := &bench{rounds: b.rounds, packets: b.packets, noHolders: spec.Maps["holders"] == nil}
	for name, m := range own.Maps {
		if spec.Maps[name] == nil {
			spec.Maps[name] = m.Copy()
		}
	}
	for name, p := range own.Programs {
		if spec.Programs[name] == nil { // loaded, but not measured
			spec.Programs[name] = p.Copy()
		}
	}
	if err := other.load(spec); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	fmt.Printf("ns per packet over an idle program's, best of %d rounds of %d packets;\n", b.rounds, b.packets)
	fmt.Printf("their ratio, and the median of the ratios of all rounds\n\n")
	fmt.Printf("%-46s %6s %6s %6s %6s\n", "case", "this", "other", "ratio", "median")
	for _, c := range cases {
		if strings.Contains(c.name, b.only) {
			if err := b.compare(other, c); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
	}
	return nil
}

func (b *bench) compare(other *bench, c testCase) error {
	if err := errors.Join(b.prepare(c, c.grows), b.check(c), other.prepare(c, c.grows), other.check(c)); err != nil {
		return err
	}
	var times [3][]float64
	var ratios []float64
	for round := range b.rounds {
		for i, p := range []*ebpf.Program{b.Measure, other.Measure, b.Idle} {
			ns, err := b.once(p, c.frame)
			if err != nil {
				return err
			}
			times[i] = append(times[i], ns)
		}
		ratios = append(ratios, (times[0][round]-times[2][round])/(times[1][round]-times[2][round]))
	}
	idle := slices.Min(times[2])
	this, that := slices.Min(times[0])-idle, slices.Min(times[1])-idle
	fmt.Printf("%-46s %6.0f %6.0f %6.2f %6.2f\n", c.name, this, that, this/that, rig.Median(ratios))
	return nil
}

// publishedFlows is the number of clients whose connections from the port connected are published,
// if the row of a case has bpf.RowPublished. The peer other holds them.
const publishedFlows = 2000

// publish writes these flows, and marks their rows.
func (b *bench) publish(rows []uint64) error {
	key := siphash.NewKey([16]byte{0: 1, 8: 2}) // the seed of fill
	for n := range uint32(publishedFlows) {
		tuple := binary.BigEndian.AppendUint32(nil, binary.BigEndian.Uint32(firstClient[:])+n)
		tuple = binary.BigEndian.AppendUint32(append(tuple, vips[4].AsSlice()...), connected<<16|80)
		hash := key.Sum(append(tuple, unix.IPPROTO_TCP))
		rows[hash>>32%bpf.Rows] |= bpf.PublishedBit(hash)
		if err := b.Holders.Put(hash, uint32(3)); err != nil {
			return err
		}
	}
	return nil
}
