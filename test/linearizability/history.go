package main

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

type kind string

const (
	add     kind = "add"
	remove  kind = "remove"
	replace kind = "replace" // the whole text, always with Match
	read    kind = "read"
)

type outcome string

const (
	done     outcome = "done"
	mismatch outcome = "mismatch" // Match is not the current generation
	rejected outcome = "rejected" // lbctl reported that nothing has changed, or that a read may be outdated
	unknown  outcome = "unknown"  // the write may take effect at any later time
)

// operation is one run of lbctl. An address is added at most once in a history.
type operation struct {
	Client       int
	Node         string
	Call, Return time.Duration // since the start of the history
	Kind         kind
	Address      string   `json:",omitempty"` // that a write adds or removes
	Backends     []string `json:",omitempty"` // sorted: the input of replace, the result of read
	Match        uint64   `json:",omitempty"` // 0: any generation

	Outcome    outcome
	Generation uint64 `json:",omitempty"`
	Changed    bool   `json:",omitempty"` // the write created Generation
	Unexpected bool   `json:",omitempty"` // the exit code of a write is a general error
	Error      string `json:",omitempty"`
}

func (op operation) String() string {
	text := fmt.Sprintf("%.3f s to %.3f s on %s: %s %s", op.Call.Seconds(), op.Return.Seconds(), op.Node, op.Kind, op.Address)
	if op.Kind == read {
		text += fmt.Sprint(op.Backends)
	}
	if op.Match != 0 {
		text += fmt.Sprint(" if ", op.Match)
	}
	return fmt.Sprintf("%s: %s, generation %d", text, op.Outcome, op.Generation)
}

// history collects the operations of all clients. Its methods may be called concurrently.
type history struct {
	start time.Time

	mu         sync.Mutex // guards the fields below
	operations []operation
	writes     int
	addresses  int
}

func newHistory() *history { return &history{start: time.Now()} }

func (h *history) now() time.Duration { return time.Since(h.start) }

func (h *history) printf(format string, args ...any) {
	fmt.Printf("%s %6.1f s  %s\n", time.Now().Format(time.TimeOnly), h.now().Seconds(), fmt.Sprintf(format, args...))
}

func (h *history) record(op operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.operations = append(h.operations, op)
	if op.Changed {
		h.writes++
	}
}

// acknowledged returns the number of writes that lbctl reported as a change.
func (h *history) acknowledged() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.writes
}

func (h *history) all() []operation {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.operations)
}

// newAddress returns a backend in originNetwork that no operation has used.
func (h *history) newAddress() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addresses++
	return fmt.Sprintf("10.%d.%d.%d:80", 128+h.addresses>>16, h.addresses>>8&255, h.addresses&255)
}
