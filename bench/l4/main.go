// Command l4 measures the time of the XDP program per packet, as a ratio to a yardstick and, with
// -against, to another build.
//
// A round runs all programs in turn on the frame of a case, so that other programs on the machine
// disturb them alike. Each figure is the median of the rounds. The command needs root, and uses its
// own network namespace.
package main

import (
	"bytes"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"regexp"
	"runtime"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/rlimit"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/bpf"
)

//go:generate go tool bpf2go -cc clang-19 -strip llvm-strip-19 -target bpfel -no-global-types measure measure.c -- -std=gnu23 -O2 -mcpu=v3 -Wall -Wextra -Werror -Wno-unused-parameter -Wno-sign-compare -I/usr/include/x86_64-linux-gnu -I/usr/include/aarch64-linux-gnu
//go:generate rm measure_bpfel.go
//go:generate go run ../../bpf/gen sum ../../bpf/*.[ch]

// compiled is measure.c. The type objects names its parts, so the bindings of bpf2go are not kept.
//
//go:embed measure_bpfel.o
var compiled []byte

func main() {
	log.SetFlags(0)
	log.SetPrefix("bench/l4: ")
	rounds := flag.Int("rounds", 15, "rounds per case")
	packets := flag.Int("packets", 300_000, "packets per round")
	only := flag.String("only", "", "cases whose names match this regular expression")
	against := flag.String("against", "", "add the ratios to the build with this measure_bpfel.o")
	flag.Parse()
	if os.Geteuid() != 0 {
		log.Fatal("loading programs needs root")
	}
	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(compiled))
	if err != nil {
		log.Fatal(err)
	}
	b, err := newBench(spec, *rounds, *packets)
	if err != nil {
		log.Fatal(err)
	}
	b.only, err = regexp.Compile(*only)
	if err != nil {
		log.Fatalf("-only: %v", err)
	}
	if *against != "" {
		b.other, err = b.loadOther(*against, spec)
		if err != nil {
			log.Fatalf("%s: %v", *against, err)
		}
	}
	if err := b.table(); err != nil {
		log.Fatal(err)
	}
}

type objects struct {
	bpf.Objects
	Measure    *ebpf.Program `ebpf:"measure"`
	Compare    *ebpf.Program `ebpf:"compare"`
	Limit      *ebpf.Program `ebpf:"limit"`
	Idle       *ebpf.Program `ebpf:"idle"`
	Stretch    *ebpf.Program `ebpf:"stretch"`
	Empty      *ebpf.Program `ebpf:"empty"`
	Tunnelled  *ebpf.Program `ebpf:"tunnelled"`
	Plan       *ebpf.Map     `ebpf:"plan"`
	YardVIPs   *ebpf.Map     `ebpf:"yard_vips"`
	YardReals  *ebpf.Map     `ebpf:"yard_reals"`
	YardRing   *ebpf.Map     `ebpf:"yard_ring"`
	YardCounts *ebpf.Map     `ebpf:"yard_statistics"`
}

type bench struct {
	objects
	rounds, packets int
	only            *regexp.Regexp
	other           *bench  // the build of -against, or nil
	stretch         float64 // ns of one change of a frame's length
}

func newBench(spec *ebpf.CollectionSpec, rounds, packets int) (*bench, error) {
	// In its own namespace, socket lookups find no other sockets and sk_lookup programs.
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return nil, fmt.Errorf("make a network namespace: %w", err)
	}
	_ = rlimit.RemoveMemlock()
	b := &bench{rounds: rounds, packets: packets}
	if _, err := b.connect(); err != nil { // open until the process ends
		return nil, fmt.Errorf("create socket: %w", err)
	}
	return b, b.load(spec)
}

func (b *bench) load(spec *ebpf.CollectionSpec) error {
	if err := spec.LoadAndAssign(&b.objects, nil); err != nil {
		return fmt.Errorf("load the programs: %w", err)
	}
	if failed, err := b.StartClock.Run(&ebpf.RunOptions{Data: make([]byte, 64)}); err != nil || failed != 0 {
		return fmt.Errorf("start the programs' clock: %d, %w", failed, err)
	}
	return b.fill()
}

// check verifies that all packets of a case leave for the expected reason.
func (b *bench) check(c testCase) error {
	if err := errors.Join(b.writeRows(c), b.writePlan(c, c.grows)); err != nil {
		return err
	}
	before, err := b.exits()
	if err != nil {
		return err
	}
	if _, err := b.once(b.Measure, c.frame); err != nil {
		return err
	}
	after, err := b.exits()
	if err != nil {
		return err
	}
	wrong := ""
	for reason, n := range after {
		if reason != c.reason && n != before[reason] {
			wrong += fmt.Sprintf(" %d by %s", n-before[reason], reason)
		}
	}
	if wrong != "" {
		return fmt.Errorf("of %d packets left%s, not by %s", b.packets, wrong, c.reason)
	}
	return nil
}

// checkYardstick verifies that the yardstick finds the flows in its table, or adds them. An LRU
// may have evicted a few.
func (b *bench) checkYardstick(c testCase) error {
	by := c.yard.by
	if by <= 0 {
		return nil
	}
	if err := b.writePlan(c, c.yard.grows); err != nil {
		return err
	}
	var share float64
	for range 50 { // the first rounds fill the table
		before, err := b.yardCount(by)
		if err != nil {
			return err
		}
		if _, err := b.once(b.Compare, c.frame); err != nil {
			return err
		}
		after, err := b.yardCount(by)
		if err != nil {
			return err
		}
		share = float64(after-before) / float64(b.packets)
		if share > 0.98 {
			return nil
		}
	}
	return fmt.Errorf("the yardstick counted only %.1f %% of the packets as expected", 100*share)
}

func (b *bench) yardCount(which int) (sum uint64, err error) {
	var perCPU [][2]uint64
	if err := b.YardCounts.Lookup(uint32(which), &perCPU); err != nil {
		return 0, err
	}
	for _, n := range perCPU {
		sum += n[0]
	}
	return sum, nil
}

// exits counts the packets by reason.
func (b *bench) exits() (map[string]uint64, error) {
	counts := map[string]uint64{}
	for i, r := range bpf.Reasons[:b.Counters.MaxEntries()] { // the build of -against may have fewer
		var perCPU []uint64
		if err := b.Counters.Lookup(uint32(i), &perCPU); err != nil {
			return nil, err
		}
		for _, n := range perCPU {
			counts[r.Name] += n
		}
	}
	return counts, nil
}

// once returns ns per packet. The kernel rounds to whole ns over the repeats,
// and leaves out the time it is scheduled away.
func (b *bench) once(p *ebpf.Program, frame []byte) (float64, error) {
	_, d, err := p.Benchmark(frame, b.packets, nil)
	return float64(d) / float64(time.Nanosecond), err
}

// programs prints the statistics of the verifier.
func (b *bench) programs() error {
	for _, p := range []*ebpf.Program{b.SteerPacket, b.SteerSocket, b.FindNeighbour} {
		info, err := p.Info()
		if err != nil {
			return err
		}
		size, err := info.TranslatedSize()
		if err != nil {
			return err
		}
		machine, _ := info.JitedSize()
		verified, _ := info.VerifiedInstructions()
		fmt.Printf("%-16s %6d instructions, %6d bytes of machine code, %7d verified\n", info.Name, size/8, machine, verified)
	}
	return nil
}
