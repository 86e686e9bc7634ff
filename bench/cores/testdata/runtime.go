// The suite adds this file to package runtime.

package runtime

import (
	"internal/runtime/atomic"
	"unsafe"
)

// CoresEvent is one operation on memory that threads may share.
type CoresEvent struct {
	Address   uintptr
	Goroutine uint64
	Processor int32
	Kind      byte
	Stack     [10]uintptr
}

var (
	coresEvents [1 << 22]CoresEvent // only the used pages take memory
	coresNext   atomic.Uint64
	coresOn     atomic.Bool

	// CoresPlant enables the counter that the suite plants in each request.
	CoresPlant bool
)

// CoresNote records an operation of a goroutine. Those of the scheduler are not recorded.
func CoresNote(address unsafe.Pointer, kind byte) {
	if !coresOn.Load() {
		return
	}
	gp := getg()
	if gp != gp.m.curg || gp.m.p == 0 {
		return
	}
	if i := coresNext.Add(1) - 1; i < uint64(len(coresEvents)) {
		e := &coresEvents[i]
		e.Address, e.Goroutine, e.Processor, e.Kind = uintptr(address), gp.goid, gp.m.p.ptr().id, kind
		callers(1, e.Stack[:])
	}
}

// CoresStart begins the recording. A process records once.
func CoresStart() { coresOn.Store(true) }

// CoresStop ends the recording, and reports whether all events had room.
func CoresStop() ([]CoresEvent, bool) {
	coresOn.Store(false)
	n := coresNext.Load()
	return coresEvents[:min(n, uint64(len(coresEvents)))], n <= uint64(len(coresEvents))
}
