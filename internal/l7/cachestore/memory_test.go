package cachestore

import (
	"encoding/binary"
	"errors"
	"os"
	"sync"
	"testing"
)

func TestOpenReportsAnotherLayout(t *testing.T) {
	memory := newMemory(t, MinSize)
	if !Fits(memory, MinSize) || Fits(memory, 2*MinSize) {
		t.Error("a new memory fits its size only")
	}
	open(t, memory)
	if !Fits(memory, MinSize) {
		t.Error("an opened memory does not fit its size")
	}
	if _, err := memory.WriteAt(binary.NativeEndian.AppendUint64(nil, Layout+1), 8); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(memory); !errors.Is(err, ErrLayout) || Fits(memory, MinSize) {
		t.Errorf("Open of layout %d: %v", Layout+1, err)
	}
	empty, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer empty.Close()
	if _, err := Open(empty); !errors.Is(err, ErrLayout) {
		t.Errorf("Open of an empty file: %v", err)
	}
}

func TestProcessesOpenANewMemoryAtOnce(t *testing.T) {
	for range 20 {
		memory := newMemory(t, MinSize)
		var opening sync.WaitGroup
		var seeds sync.Map
		for range 4 {
			opening.Go(func() {
				s, err := attach(memory)
				if err != nil {
					t.Error(err)
					return
				}
				seeds.Store(s.header.seed, true)
				s.Close()
			})
		}
		opening.Wait()
		n := 0
		for range seeds.Range {
			n++
		}
		if n != 1 {
			t.Fatalf("%d processes wrote a header", n)
		}
	}
}

func TestCreateRejectsATinyMemory(t *testing.T) {
	if _, err := Create(MinSize - 1); err == nil {
		t.Error("Create accepts less than MinSize")
	}
}
