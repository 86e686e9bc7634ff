package main

import (
	"maps"
	"testing"
)

func TestOnlyOperationsThatCanFollowAWriteOfAnotherThreadAreCounted(t *testing.T) {
	op := func(line, thread string, kind byte, n int) access {
		return access{Line: line, Thread: thread, Site: line, Kind: kind, Count: n}
	}
	got := shared([]access{
		op("own", "a", write, 100), op("own", "a", read, 100),
		op("constant", "a", read, 100), op("constant", "b", read, 100),
		op("counter", "a", write, 100), op("counter", "b", write, 100),
		op("stack", "a", lock, 128), op("stack", "b", lock, 2), op("stack", "b", wait, 1),
		op("view", "a", write, 2), op("view", "b", read, 128), op("view", "c", read, 128),
	})
	want := map[site]float64{{write, "counter"}: 200, {lock, "stack"}: 4, {wait, "stack"}: 1, {read, "view"}: 4}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
