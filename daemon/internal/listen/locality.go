package listen

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A connection is cheaper to serve if its thread runs on the CPU that receives its packets. So lbd assigns slots to the
// host's receive queues, and pins worker processes to NUMA nodes.
//
// The load must stay even: all slots must get equally many connections, and all processes equally many CPUs. On a host
// where that is impossible, lbd leaves the placement to the kernel. Start at ReadHost.

// Host describes the CPUs and network interfaces that this process may use.
type Host struct {
	Nodes      [][]int // the CPUs that this process may use, grouped by NUMA node; no group is empty
	Interfaces []Interface
}

// Interface is a network device that spreads new TCP connections evenly over several receive queues.
type Interface struct {
	Index  int
	Queues []Queue // sorted by NUMA node and CPU; slots are assigned in this order
}

// Queue is a receive queue.
type Queue struct {
	Number int
	CPU    int // -1 if the CPU is unknown or this process may not use it
	Node   int // index in Host.Nodes; -1 if CPU is -1
}

// ReadHost returns the topology of this host. It omits what it cannot read.
func ReadHost() Host {
	var set unix.CPUSet
	// Read the affinity of the calling thread instead of the main thread. If the main thread has started a worker, it
	// may still be restricted to that worker's CPUs.
	if unix.SchedGetaffinity(0, &set) != nil {
		return Host{}
	}
	return read(os.DirFS("/sys"), set.IsSet, hashTable)
}

// read implements ReadHost on the given sysfs. The function `table` returns an interface's RSS table, which maps packet
// hashes to receive queues, or nil if there is none.
func read(sys fs.FS, permitted func(cpu int) bool, table func(name string) []uint32) (h Host) {
	for _, node := range parseList(text(sys, "devices/system/node/online")) {
		cpus := parseList(text(sys, fmt.Sprintf("devices/system/node/node%d/cpulist", node)))
		cpus = slices.DeleteFunc(cpus, func(cpu int) bool { return !permitted(cpu) })
		if len(cpus) > 0 {
			h.Nodes = append(h.Nodes, cpus)
		}
	}
	devices, _ := fs.Glob(sys, "class/net/*/device") // fails only for a bad pattern
	for _, device := range devices {
		dir := path.Dir(device)
		index, err := strconv.Atoi(text(sys, dir+"/ifindex"))
		if err != nil || text(sys, dir+"/operstate") != "up" {
			continue
		}
		if queues := h.queues(sys, dir, evenQueues(table(path.Base(dir)))); len(queues) > 1 {
			h.Interfaces = append(h.Interfaces, Interface{index, queues})
		}
	}
	return h
}

// evenQueues returns the distinct receive queues in an interface's hash table. It returns nil if the table is uneven,
// that is, if one queue has over 12.5 % more entries than another.
func evenQueues(table []uint32) []uint32 {
	entries := map[uint32]int{}
	for _, queue := range table {
		entries[queue]++
	}
	least, most := len(table), 0
	for _, n := range entries {
		least, most = min(least, n), max(most, n)
	}
	if most-least > least/8 {
		return nil
	}
	return slices.Compact(slices.Sorted(slices.Values(table)))
}

// queues describes the queues of an interface. It returns nil if RPS moves their packets to other CPUs.
//
// Sysfs does not say which interrupt, and so which CPUs, a receive queue uses. But drivers assign the same CPUs to the
// transmit queue with the same number, so the function reads that queue's xps_cpus instead.
func (h Host) queues(sys fs.FS, dir string, numbers []uint32) (all []Queue) {
	for _, n := range numbers {
		if len(parseMask(text(sys, fmt.Sprintf("%s/queues/rx-%d/rps_cpus", dir, n)))) > 0 {
			return nil
		}
		q := Queue{Number: int(n), CPU: -1, Node: -1}
		cpus := parseMask(text(sys, fmt.Sprintf("%s/queues/tx-%d/xps_cpus", dir, n)))
		for i, node := range h.Nodes {
			if len(cpus) > 0 && !slices.ContainsFunc(cpus, func(cpu int) bool { return !slices.Contains(node, cpu) }) {
				q.CPU, q.Node = cpus[0], i
			}
		}
		all = append(all, q)
	}
	slices.SortStableFunc(all, func(a, b Queue) int { return cmp.Or(a.Node-b.Node, a.CPU-b.CPU) })
	return all
}

// CPUs returns the CPUs to which the worker process with the given index should be pinned. Processes get whole NUMA
// nodes, in order. For example, with 2 nodes and 4 processes, processes 0 and 1 get the first node.
//
// A nil result means "do not pin". That happens if the CPUs cannot be divided evenly among the processes. It also
// happens if one NUMA node has more receive queues than another. A process pinned to that node would be stuck on CPUs
// that are busy with interrupts.
func (h Host) CPUs(index, processes int) []int {
	nodes := len(h.Nodes)
	if nodes < 2 || processes < 2 || processes%nodes != 0 && nodes%processes != 0 || len(h.Interfaces) == 0 {
		return nil
	}
	queues := make([]int, nodes)
	for _, i := range h.Interfaces {
		for _, q := range i.Queues {
			if q.Node < 0 {
				return nil
			}
			queues[q.Node]++
		}
	}
	if slices.Min(queues) != slices.Max(queues) || slices.ContainsFunc(h.Nodes, func(n []int) bool { return len(n) != len(h.Nodes[0]) }) {
		return nil
	}
	first := index * nodes / processes
	return slices.Concat(h.Nodes[first : first+max(1, nodes/processes)]...)
}

func text(sys fs.FS, name string) string {
	b, _ := fs.ReadFile(sys, name)
	return strings.TrimSpace(string(b))
}

// maxCPUs is the size of unix.CPUSet.
const maxCPUs = 1024

// parseList parses a list such as "0-3,8". It returns nil for an invalid one.
func parseList(list string) (all []int) {
	for part := range strings.SplitSeq(list, ",") {
		from, to, _ := strings.Cut(part, "-")
		first, err1 := strconv.Atoi(from)
		last, err2 := strconv.Atoi(cmp.Or(to, from))
		if err1 != nil || err2 != nil || last >= maxCPUs {
			return nil
		}
		for n := first; n <= last; n++ {
			all = append(all, n)
		}
	}
	return all
}

// parseMask parses a mask such as "00ff,00000001". It returns nil for an invalid one.
func parseMask(mask string) (all []int) {
	words := strings.Split(mask, ",")
	slices.Reverse(words)
	for i, word := range words {
		bits, err := strconv.ParseUint(word, 16, 32)
		if err != nil {
			return nil
		}
		for bit := range 32 {
			if bits&(1<<bit) != 0 {
				all = append(all, 32*i+bit)
			}
		}
	}
	return all
}

// These constants come from linux/ethtool.h.
const (
	tcpV4Flow   = 0x01
	tcpV6Flow   = 0x05
	hashesPorts = 1<<6 | 1<<7 // RXH_L4_B_0_1 and RXH_L4_B_2_3
)

// maxTable is the maximum number of RSS table entries that hashTable reads.
const maxTable = 4096

// hashTable returns an interface's RSS table, which maps packet hashes to receive queues (see ethtool -x). It returns
// nil if the driver has no such table. It also returns nil if the hash ignores the ports, because then all of a
// client's connections arrive on one queue.
func hashTable(name string) []uint32 {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer unix.Close(fd)
	for _, flow := range []uint32{tcpV4Flow, tcpV6Flow} {
		fields := struct { // struct ethtool_rxnfc
			command, flow uint32
			data          uint64
			_             [176]byte
		}{command: unix.ETHTOOL_GRXFH, flow: flow}
		if !ethtool(fd, name, unsafe.Pointer(&fields)) || fields.data&hashesPorts != hashesPorts {
			return nil
		}
	}
	table := struct { // struct ethtool_rxfh_indir
		command, size uint32
		queues        [maxTable]uint32
	}{command: unix.ETHTOOL_GRXFHINDIR, size: maxTable}
	if !ethtool(fd, name, unsafe.Pointer(&table)) || table.size > maxTable {
		return nil
	}
	return table.queues[:table.size]
}

// ethtool runs an ethtool ioctl on the named interface, and reports whether it succeeded.
func ethtool(fd int, name string, request unsafe.Pointer) bool {
	ifreq := struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}{data: request}
	copy(ifreq.name[:unix.IFNAMSIZ-1], name)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&ifreq)))
	return errno == 0
}
