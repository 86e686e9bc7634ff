package l4

import (
	"fmt"
	"net/netip"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
)

// applyListed atomically replaces the list of blocked networks. It skips the work if the last Apply passed the same
// slice. Slices are compared by address and length, not by contents.
func (d *Datapath) applyListed(networks []netip.Prefix) error {
	last := d.steering.Listed
	if d.kernel == nil || d.upkeep.sockets != nil && len(last) == len(networks) && (len(last) == 0 || &last[0] == &networks[0]) {
		return nil
	}
	if err := d.kernel.putListed(networks); err != nil {
		return fmt.Errorf("write the %d networks in the files of protect.block: %w", len(networks), err)
	}
	d.steering.Listed = networks
	return nil
}

func (k *kernel) putListed(networks []netip.Prefix) error {
	if len(networks) == 0 {
		return k.pins.putInner(k.Listed, 0, nil)
	}
	m, err := ebpf.NewMap(&ebpf.MapSpec{Name: "list", Type: ebpf.Array, KeySize: 4, ValueSize: 8 * bpf.ListedWords,
		MaxEntries: bpf.ListedEntries(len(networks)), Flags: unix.BPF_F_MMAPABLE | unix.BPF_F_INNER_MAP})
	if err != nil {
		return err
	}
	defer m.Close()
	memory, err := mapWords(m)
	if err != nil {
		return err
	}
	defer memory.unmap()
	bpf.WriteListed(memory.word, networks)
	return k.pins.putInner(k.Listed, 0, m)
}
