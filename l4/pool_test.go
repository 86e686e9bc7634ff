package l4

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"sync"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/ringbuf"

	"github.com/cirque-lb/lb/bpf"
)

// loaded is a kernel whose maps can be emptied. Loading the programs takes the verifier about a
// second of CPU time, so tests use them again.
type loaded struct {
	*kernel
	maps map[string]*ebpf.Map
}

// idleKernels are those that no test uses at the moment; their maps are empty.
var idleKernels struct {
	sync.Mutex
	list []loaded
}

// borrowKernel returns loaded programs with empty maps until the test ends.
func borrowKernel(t testing.TB) *kernel { return borrowLoaded(t).kernel }

func borrowLoaded(t testing.TB) loaded {
	t.Helper()
	idleKernels.Lock()
	var l loaded
	if last := len(idleKernels.list) - 1; last >= 0 {
		l = idleKernels.list[last]
		idleKernels.list = idleKernels.list[:last]
	}
	idleKernels.Unlock()
	if l.kernel == nil {
		l = loadKernel(t)
	}
	t.Cleanup(func() {
		if err := l.empty(); err != nil {
			t.Error(err)
			l.close()
			return
		}
		idleKernels.Lock()
		defer idleKernels.Unlock()
		idleKernels.list = append(idleKernels.list, l)
	})
	return l
}

func loadKernel(t testing.TB) loaded {
	t.Helper()
	spec, err := bpf.Spec()
	if err != nil {
		t.Fatal(err)
	}
	c, err := ebpf.NewCollection(spec)
	if err != nil {
		var v *ebpf.VerifierError
		if errors.As(err, &v) {
			t.Fatalf("%+v", v)
		}
		t.Fatal(err)
	}
	l := loaded{new(kernel), maps.Clone(c.Maps)}
	if err := errors.Join(c.Assign(&l.Objects), l.mapMemory(), l.startClock()); err != nil {
		t.Fatal(err)
	}
	return l
}

// empty returns every map to its state after the load, except that the clock continues.
func (l loaded) empty() error {
	for n := range l.rings {
		if err := l.dropRing(n); err != nil {
			return err
		}
	}
	for name, m := range l.maps {
		if name == "clock" {
			continue
		}
		if err := emptyMap(m); err != nil {
			return fmt.Errorf("empty the map %s: %w", name, err)
		}
	}
	return nil
}

func emptyMap(m *ebpf.Map) error {
	switch m.Type() {
	case ebpf.Array, ebpf.PerCPUArray:
		return zero(m)
	case ebpf.RingBuf:
		return drain(m)
	case ebpf.SockMap, ebpf.ArrayOfMaps:
		for i := range m.MaxEntries() {
			if value, err := m.LookupBytes(i); err != nil {
				return err
			} else if value == nil {
				continue
			}
			if err := m.Delete(i); err != nil {
				return err
			}
		}
		return nil
	}
	var keys [][]byte
	key, err := m.NextKeyBytes(nil)
	for ; key != nil && err == nil; key, err = m.NextKeyBytes(key) {
		keys = append(keys, key)
	}
	for _, key := range keys {
		err = errors.Join(err, m.Delete(key))
	}
	return err
}

// zero writes all entries of an array at once.
func zero(m *ebpf.Map) error {
	keys := make([]uint32, m.MaxEntries())
	for i := range keys {
		keys[i] = uint32(i)
	}
	values := len(keys)
	if m.Type() == ebpf.PerCPUArray {
		values *= ebpf.MustPossibleCPU()
	}
	value := reflect.ArrayOf(int(m.ValueSize()), reflect.TypeFor[byte]())
	_, err := m.BatchUpdate(keys, reflect.MakeSlice(reflect.SliceOf(value), values, values).Interface(), nil)
	return err
}

func drain(m *ebpf.Map) error {
	r, err := ringbuf.NewReader(m)
	if err != nil {
		return err
	}
	defer r.Close()
	for r.AvailableBytes() > 0 {
		if _, err := r.Read(); err != nil {
			return err
		}
	}
	return nil
}

func TestUsedProgramsStartWithEmptyMaps(t *testing.T) {
	needRoot(t)
	l := loadKernel(t)
	defer l.close()
	fresh := contents(t, l)
	r := rigOf(t, l.kernel, edge1)
	r.serve(service(web4, "ipip", b1, b2))
	for _, f := range [][]byte{to(web4, 1, "S"), to(web4, 1, "A"), to(vip4, 2, "S"), to(vip4, 2, "SF")} {
		r.run(f)
	}
	if used := contents(t, l); len(used) < len(fresh)+8 {
		t.Fatalf("used maps: %v; want more than in %v", used, fresh)
	}
	if err := l.empty(); err != nil {
		t.Fatal(err)
	}
	if again := contents(t, l); !maps.Equal(again, fresh) {
		t.Errorf("in emptied maps: %v; in new ones: %v", again, fresh)
	}
}

// contents counts the entries that are not zero, by map.
func contents(t *testing.T, l loaded) map[string]int {
	t.Helper()
	found := map[string]int{}
	for name, m := range l.maps {
		if name == "clock" || m.Type() == ebpf.RingBuf {
			continue
		}
		key, err := m.NextKeyBytes(nil)
		for ; key != nil && err == nil; key, err = m.NextKeyBytes(key) {
			value, _ := m.LookupBytes(key)
			if len(bytes.Trim(value, "\x00")) > 0 {
				found[name]++
			}
		}
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	return found
}
