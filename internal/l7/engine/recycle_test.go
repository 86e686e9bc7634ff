package engine

import (
	"testing"

	"github.com/cirque-lb/lb/internal/l7/freelist"
)

func init() { freelist.Poison = true }

func TestAFreeListRejectsAnObjectThatItHas(t *testing.T) {
	var list freelist.List[requestTrace, *requestTrace]
	o := list.Get()
	list.Put(o)
	if list.Get() == o {
		t.Error("the list reused an object without a quarantine")
	}
	defer func() {
		if recover() == nil {
			t.Error("the list accepted an object twice")
		}
	}()
	list.Put(o)
}

// forgetful has a Reset that clears nothing.
type forgetful struct {
	serial int `recycle:"keep"`
	buffer []byte
	parser struct{ target string }
}

func (*forgetful) Reset() {}

func TestAFreeListRejectsAnObjectWithDataOfItsLastUser(t *testing.T) {
	for want, o := range map[any]*forgetful{
		nil: {serial: 1, buffer: make([]byte, 0, 8)},
		"Reset of *engine.forgetful leaves a value in .buffer":        {buffer: []byte("secret")},
		"Reset of *engine.forgetful leaves a value in .parser.target": {parser: struct{ target string }{"/secret"}},
	} {
		func() {
			defer func() {
				if got := recover(); got != want {
					t.Errorf("got the panic %v, want %v", got, want)
				}
			}()
			new(freelist.List[forgetful, *forgetful]).Put(o)
		}()
	}
}

func TestAnEntryOfAWaitingHTTP2RequestEndsWithTheRequest(t *testing.T) {
	var th Thread
	c := &clientH2{thread: &th}
	r := c.newRequest(new(Exchange))
	r.enqueue()
	first := c.pending[0]
	r.detach()
	r.recycle()
	r.Client = c
	r.enqueue()
	if first.isStillWaiting() || !c.pending[1].isStillWaiting() {
		t.Error("the entry of a recycled request refers to its successor")
	}
}
