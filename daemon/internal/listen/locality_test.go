package listen

import (
	"fmt"
	"slices"
	"testing"
	"testing/fstest"
)

// A machine is a sysfs with the hash tables of its interfaces.
type machine struct {
	sys    fstest.MapFS
	tables map[string][]uint32
	cpuset string // "": all CPUs
}

func withNodes(cpus ...string) *machine {
	m := &machine{sys: fstest.MapFS{}, tables: map[string][]uint32{}}
	for i, list := range cpus {
		m.with(fmt.Sprintf("devices/system/node/node%d/cpulist", i), list)
	}
	return m.with("devices/system/node/online", fmt.Sprint("0-", len(cpus)-1))
}

func (m *machine) with(name, text string) *machine {
	m.sys[name] = &fstest.MapFile{Data: []byte(text + "\n")}
	return m
}

// nic adds an interface with a queue on each of the CPUs.
func (m *machine) nic(name string, cpus ...int) *machine {
	dir := "class/net/" + name
	m.with(dir+"/device/vendor", "0x15b3").with(dir+"/operstate", "up").with(dir+"/ifindex", fmt.Sprint(2+len(m.tables)))
	for i, cpu := range cpus {
		m.with(fmt.Sprintf("%s/queues/rx-%d/rps_cpus", dir, i), "00000000,00000000")
		m.with(fmt.Sprintf("%s/queues/tx-%d/xps_cpus", dir, i), fmt.Sprintf("%08x,%08x", uint64(1)<<cpu>>32, uint32(1)<<cpu))
	}
	for i := range 128 {
		m.tables[name] = append(m.tables[name], uint32(i%len(cpus)))
	}
	return m
}

func (m *machine) table(name string, queues ...uint32) *machine { m.tables[name] = queues; return m }
func (m *machine) only(cpuset string) *machine                  { m.cpuset = cpuset; return m }

func (m *machine) read() Host {
	permitted := func(cpu int) bool { return m.cpuset == "" || slices.Contains(parseList(m.cpuset), cpu) }
	return read(m.sys, permitted, func(name string) []uint32 { return m.tables[name] })
}

func TestProcessesAndSlotsFollowOnlyAnEvenTopology(t *testing.T) {
	two := func() *machine { return withNodes("0-1,32-33", "2-3,34-35") }
	even := func() *machine { return two().nic("eth0", 34, 2, 32, 0) }
	const unbound, byNode = "[[] []]", "[[0 1 32 33] [2 3 34 35]]"
	for _, c := range []struct {
		name         string
		machine      *machine
		processes    int
		queues, cpus string
	}{
		{"two nodes", even(), 2, "[[3 2 1 0]]", byNode},
		{"two processes per node", even(), 4, "[[3 2 1 0]]", "[[0 1 32 33] [0 1 32 33] [2 3 34 35] [2 3 34 35]]"},
		{"two nodes per process", withNodes("0", "1", "2", "3").nic("eth0", 0, 1, 2, 3), 2, "[[0 1 2 3]]", "[[0 1] [2 3]]"},
		{"an interface per node", two().nic("eth0", 0, 1).nic("eth1", 2, 3), 2, "[[0 1] [0 1]]", byNode},
		{"a node without CPUs", withNodes("0-1", "", "2-3").nic("eth0", 0, 2), 2, "[[0 1]]", "[[0 1] [2 3]]"},
		{"an even cpuset", even().only("0,2,32,34"), 2, "[[3 2 1 0]]", "[[0 32] [2 34]]"},
		{"one process", even(), 1, "[[3 2 1 0]]", "[[]]"},
		{"three processes", even(), 3, "[[3 2 1 0]]", "[[] [] []]"},
		{"one node", withNodes("0-3").nic("eth0", 0, 1), 2, "[[0 1]]", unbound},
		{"no nodes in sysfs", even().with("devices/system/node/online", ""), 2, "[[0 1 2 3]]", unbound},
		{"an uneven cpuset", even().only("0-2,32-34"), 2, "[[3 2 1 0]]", unbound},
		{"a cpuset without the CPUs of the queues", even().only("1,3"), 2, "[[0 1 2 3]]", unbound},
		{"all queues on one node", two().nic("eth0", 0, 1), 2, "[[0 1]]", unbound},
		{"a queue on both nodes", even().with("class/net/eth0/queues/tx-0/xps_cpus", "0f"), 2, "[[0 3 2 1]]", unbound},
		{"one queue", two().nic("eth0", 0), 2, "[]", unbound},
		{"RPS", even().with("class/net/eth0/queues/rx-1/rps_cpus", "01,00000000"), 2, "[]", unbound},
		{"a link that is down", even().with("class/net/eth0/operstate", "down"), 2, "[]", unbound},
		{"no hash table", even().table("eth0"), 2, "[]", unbound},
		{"an uneven hash table", even().table("eth0", 0, 1, 2, 3, 0), 2, "[]", unbound},
		{"a table with half of the queues", even().table("eth0", 0, 1, 0, 1), 2, "[[1 0]]", unbound},
	} {
		h := c.machine.read()
		queues, cpus := make([][]int, len(h.Interfaces)), make([][]int, c.processes)
		for i, in := range h.Interfaces {
			for _, q := range in.Queues {
				queues[i] = append(queues[i], q.Number)
			}
		}
		for i := range cpus {
			cpus[i] = h.CPUs(i, c.processes)
		}
		if fmt.Sprint(queues) != c.queues || fmt.Sprint(cpus) != c.cpus {
			t.Errorf("%s: queues %v and CPUs %v, want %s and %s", c.name, queues, cpus, c.queues, c.cpus)
		}
	}
}

func TestAnInterfaceWithoutAHashTableIsIgnored(t *testing.T) {
	if table := hashTable("lo"); table != nil {
		t.Errorf("lo has the table %v", table)
	}
}
