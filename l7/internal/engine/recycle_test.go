package engine

import (
	"testing"

	"github.com/cirque-lb/lb/l7/internal/freelist"
)

func init() { freelist.Poison = true }

func TestAFreeListRejectsAnObjectThatItHas(t *testing.T) {
	var list freelist.List[requestTrace, *requestTrace]
	o := list.Get()
	if list.Put(o); list.Get() == o {
		t.Error("the list reused an object without a quarantine")
	}
	defer func() {
		if recover() == nil {
			t.Error("the list accepted an object twice")
		}
	}()
	list.Put(o)
}

func TestAnEntryOfAWaitingHTTP2RequestEndsWithTheRequest(t *testing.T) {
	var th Thread
	c := &clientH2{thread: &th}
	r := c.newRequest(new(Exchange))
	r.enqueue()
	first := c.pending[0]
	r.detach()
	r.recycle()
	r.C = c
	if r.enqueue(); first.waits() || !c.pending[1].waits() {
		t.Error("the entry of a recycled request refers to its successor")
	}
}
