package supervisor

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

func TestWorkersAndSlotsFollowTheHostUnlessLocalityIsOff(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	var own unix.CPUSet
	if err := unix.SchedGetaffinity(0, &own); err != nil {
		t.Fatal(err)
	}
	var cpus []int
	for cpu := 0; len(cpus) < own.Count(); cpu++ {
		if own.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	host := listen.Host{Nodes: [][]int{cpus[:1], cpus[len(cpus)-1:]},
		Interfaces: []listen.Interface{{Index: 99, Queues: []listen.Queue{{Number: 0, Node: 0}, {Number: 1, Node: 1}}}}}
	for setting, follows := range map[string]bool{"": true, ", locality: false": false} {
		sv := openSupervisor(t, shortDir(t), func(o *Options) { o.Host = func() listen.Host { return host } })
		apply(t, sv, update(1, strings.Replace(documentOn(porttest.Free(t)), "threads: 2", "threads: 2"+setting, 1)))
		until(t, "the steering follows the setting", func() bool { return sv.Sockets()[0].ByQueue == follows })
		for i, w := range sv.Workers() {
			got, want := unix.CPUSet{}, own
			if follows {
				want.Zero()
				want.Set(host.Nodes[i][0])
			}
			if err := unix.SchedGetaffinity(w.PID, &got); err != nil || got != want {
				t.Errorf("workers: {%s}: worker %d has the CPUs %b, want %b: %v", setting, i, got[0], want[0], err)
			}
		}
	}
}
