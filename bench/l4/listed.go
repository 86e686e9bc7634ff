package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/netlist"
)

const listedTarget = 2.0 // highest ratio to the time without a list

var listedCases = []string{"IPv4 segment, local owner, 100 000 flows", "IPv4 segment, remote owner, 100 000 flows",
	"service, ipip, TCP, 100 000 flows"}

// listedTable measures permitted packets beside a list of a million random IPv4 addresses. These are as dense among the
// clients as elsewhere, so 6 % of the packets need the search.
func (b *bench) listedTable(v *verdicts) error {
	if !b.only.MatchString("listed") {
		return nil
	}
	var networks []netip.Prefix
	for len(networks) < 1_000_000 {
		if a := [4]byte{byte(rand.N(256)), byte(rand.N(256)), byte(rand.N(256)), byte(rand.N(256))}; a[0] != firstClient[0] {
			networks = append(networks, netip.PrefixFrom(netip.AddrFrom4(a), 32))
		}
	}
	list, err := newList(netlist.Of(networks))
	if err != nil {
		return err
	}
	defer list.Close()
	var node bpf.Node
	if err := errors.Join(b.Node.Lookup(uint32(0), &node), b.Listed.Put(uint32(0), list)); err != nil {
		return err
	}
	guarded := node
	guarded.Flags |= bpf.NodeGuarded
	for _, c := range slices.DeleteFunc(slices.Clone(cases), func(c testCase) bool { return !slices.Contains(listedCases, c.name) }) {
		var without, with series
		err := errors.Join(b.Node.Put(uint32(0), guarded), b.check(c))
		for round := 0; round < b.rounds && err == nil; round++ {
			err = errors.Join(b.Node.Put(uint32(0), guarded), b.round(c, []turn{{b, b.Measure, c.grows, &with}}),
				b.Node.Put(uint32(0), node), b.round(c, []turn{{b, b.Measure, c.grows, &without}}))
		}
		if err != nil {
			return err
		}
		fmt.Printf("a million listed; %-42s %3.0f ns, without a list %3.0f ns, ratio %.2f, target %.2f%s\n",
			c.name, with.median(), without.median(),
			with.over(without), listedTarget, v.judge(with.over(without), listedTarget, "  over"))
	}
	fmt.Println()
	return nil
}

func newList(networks []netip.Prefix) (*ebpf.Map, error) {
	entries := bpf.ListedEntries(len(networks))
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 8 * bpf.ListedWords, MaxEntries: entries,
		Flags: unix.BPF_F_MMAPABLE | unix.BPF_F_INNER_MAP})
	if err != nil {
		return nil, err
	}
	memory, err := unix.Mmap(m.FD(), 0, int(entries*m.ValueSize()), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, errors.Join(err, m.Close())
	}
	words := unsafe.Slice((*uint64)(unsafe.Pointer(&memory[0])), len(memory)/8)
	bpf.WriteListed(words, networks)
	for bit := (uint32(firstClient[0])<<16 | uint32(firstClient[1])<<8); bit>>16 == uint32(firstClient[0]); bit += 16 {
		words[bit/64] |= 1 << (bit % 64) // as if a neighbour of these clients were listed
	}
	return m, unix.Munmap(memory)
}
