package l4

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var longEpochs = flag.Int("epochs", 60, "how many epochs TestALongLife goes through")

// A changingCluster is a cluster that changes: nodes join, leave, drain, reboot and get other
// weights. No name or address is used twice.
type changingCluster struct {
	*rand.Rand
	members []steering.Member
	born    int
}

func (f *changingCluster) join() {
	f.born++ // the first node has number 1
	f.members = append(f.members, steering.Member{
		Name: fmt.Sprintf("edge-%d", f.born+1), Boot: steering.BootID{1}, Weight: 1 + f.IntN(8),
		Address: netip.AddrFrom4([4]byte{10, 1, byte((f.born + 1) >> 8), byte(f.born + 1)}),
	})
}

// change makes one change to any member except the first, which has the datapath under
// test.
func (f *changingCluster) change() {
	f.members = slices.Clone(f.members)
	if len(f.members) < 3 {
		f.join()
		return
	}
	i := 1 + f.IntN(len(f.members)-1)
	switch m := &f.members[i]; f.IntN(5) {
	case 0:
		if len(f.members) < 16 {
			f.join()
		}
	case 1:
		f.members = slices.Delete(f.members, i, i+1)
	case 2:
		m.Weight = 0
	case 3:
		m.Weight = 1 + f.IntN(8)
	case 4:
		m.Boot[0]++
	}
}

// moves compares two assignments: how many rows changed their owner, and how many had to
// for an equal distribution.
func moves(before, after []int) (moved, least int) {
	var surplus [1 << 16]int
	for row, owner := range before {
		surplus[owner]++
		if owner != after[row] {
			moved++
		}
	}
	for _, owner := range after {
		surplus[owner]--
		if surplus[owner] < 0 {
			least++
		}
	}
	return moved, least
}

// holders returns the owners of all rows by the numbers in their addresses, which are
// unique.
func (r *rig) holders(e steering.Epoch) []int {
	list := make([]int, steering.Rows)
	for row, owner := range r.planner.ownersOf(e) {
		if owner >= 0 {
			a := e.Members[owner].Address.As4()
			list[row] = int(a[2])<<8 | int(a[3])
		}
	}
	return list
}

// TestALongLife passes through many epochs, and looks for growing state.
func TestALongLife(t *testing.T) {
	testenv.NeedThorough(t, "TestTheNextDaemonAdoptsPinnedState")
	f := &changingCluster{Rand: rand.New(rand.NewPCG(1, 2)), members: only(edge1)}
	r := newRig(t, edge1)
	epochs := []steering.Epoch{{Counter: 1, Origin: "edge-1", Members: f.members}}
	before := r.holders(epochs[0])
	var moved, least, stores, most, peers int
	var first footprint
	for n := range *longEpochs {
		for range 1 + f.IntN(2) {
			f.change()
		}
		e := steering.Epoch{Counter: epochs[0].Counter + 1, Origin: "edge-1", Members: f.members}
		epochs = slices.Insert(epochs, 0, e)
		epochs = epochs[:min(len(epochs), 1+f.IntN(4))] // the others are no longer needed
		had := slices.Clone(r.have.rows)
		s := steeringOf(edge1)
		s.Epochs = epochs
		r.apply(s)
		after := r.holders(e)
		m, l := moves(before, after)
		moved, least, before = moved+m, least+l, after
		for row := range had {
			if had[row] != r.have.rows[row] {
				stores++
			}
		}
		peers = max(peers, len(r.have.peers))
		for index := range r.have.peers {
			most = max(most, int(index))
		}
		if n == *longEpochs/4 {
			first = r.footprint()
		}
		r.spotCheck(before)
	}
	last := r.footprint()
	t.Logf("%d epochs, %d nodes seen, %d at once: %.4f times the least rows moved, %d a time; %.2f stores per row moved; from %s to %s",
		*longEpochs, f.born+1, peers, float64(moved)/float64(least), moved / *longEpochs, float64(stores)/float64(moved), first, last)
	if float64(moved) > 1.05*float64(least) {
		t.Errorf("%d rows moved, %d would have done", moved, least)
	}
	if stores > 4*moved+steering.Rows {
		t.Errorf("%d stores for %d rows that moved", stores, moved)
	}
	if last.files != first.files || last.entries > peers || most > 4*peers || last.heap > first.heap+4<<20 {
		t.Errorf("it grows: %s, then %s; the highest number of %d peers is %d", first, last, peers, most)
	}
}

// footprint is the state of a datapath.
type footprint struct {
	heap           uint64 // in bytes
	files, entries int
}

func (f footprint) String() string {
	return fmt.Sprintf("%d KiB of heap, %d files, %d peers in the kernel", f.heap>>10, f.files, f.entries)
}

func (r *rig) footprint() (f footprint) {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	files, _ := os.ReadDir("/proc/self/fd")
	f.heap, f.files = m.HeapAlloc, len(files)
	var address bpf.Address
	var index uint32
	for it := r.PeerIndex.Iterate(); it.Next(&address, &index); {
		f.entries++
	}
	return f
}

// spotCheck verifies the current owner of some rows.
func (r *rig) spotCheck(holders []int) {
	for row := 0; row < steering.Rows; row += 4099 {
		var word uint64
		if err := r.Rows.Lookup(uint32(row), &word); err != nil {
			r.t.Fatal(err)
		}
		got := 0 // no owner
		if index := uint32(word & 0xffff); index != 0 {
			a := r.have.peers[index].Addr().As4()
			got = int(a[2])<<8 | int(a[3])
		}
		if got != holders[row] {
			r.t.Fatalf("row %d is of node %d, want %d", row, got, holders[row])
		}
	}
}
