package l4

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
)

// A lookup in an array of maps returns only the ID of the inner map. Opening a map by ID needs CAP_SYS_ADMIN, which lbd
// lacks under systemd (bpf(2), BPF_MAP_GET_FD_BY_ID). So each inner map is also pinned under a name that contains its
// ID. The pin is created before the map is inserted and removed after the map is replaced, so the process can safely
// die at any point.

func (p pins) innerPath(id ebpf.MapID) string { return p.mapPath(fmt.Sprint("inner_", id)) }

// openInner returns the map at an index of outer, or nil if there is none.
func (p pins) openInner(outer *ebpf.Map, index uint32) (*ebpf.Map, error) {
	var id ebpf.MapID
	if err := outer.Lookup(index, &id); err != nil {
		return nil, ignoring(ebpf.ErrKeyNotExist, err)
	}
	inner, err := ebpf.LoadPinnedMap(p.innerPath(id), nil)
	if errors.Is(err, fs.ErrNotExist) {
		inner, err = ebpf.NewMapFromID(id) // other software has removed the pin, so try opening by ID
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", p.innerPath(id), err)
	}
	return inner, nil
}

// putInner replaces the map at an index of outer, or removes that map if inner is nil. If p has no directory, as in a
// sandbox, nothing is pinned.
func (p pins) putInner(outer *ebpf.Map, index uint32, inner *ebpf.Map) (err error) {
	var old, id ebpf.MapID
	if err := ignoring(ebpf.ErrKeyNotExist, outer.Lookup(index, &old)); err != nil {
		return err
	}
	if inner != nil {
		if id, err = p.pinInner(inner); err == nil {
			err = outer.Put(index, inner)
		}
	} else if old != 0 {
		// Delete only if there is an entry, because a deletion is slow: it waits for all CPUs.
		err = outer.Delete(index)
	}
	if err != nil || old == 0 || old == id || p.dir == "" {
		return err
	}
	return ignoring(fs.ErrNotExist, os.Remove(p.innerPath(old)))
}

func (p pins) pinInner(inner *ebpf.Map) (ebpf.MapID, error) {
	if p.dir == "" {
		return 0, nil
	}
	info, err := inner.Info()
	if err != nil {
		return 0, err
	}
	id, _ := info.ID()
	// Pin a clone. If inner is already pinned in another layout's directory, pinning it directly would move that pin.
	unpinned, err := inner.Clone()
	if err != nil {
		return 0, err
	}
	defer unpinned.Close()
	return id, ignoring(fs.ErrExist, unpinned.Pin(p.innerPath(id)))
}

// removeUnusedInner removes the pins that a process left when it died or failed within putInner.
func (k *kernel) removeUnusedInner() {
	used := map[string]bool{}
	for _, outer := range k.maps() {
		for index := uint32(0); outer.Type() == ebpf.ArrayOfMaps && index < outer.MaxEntries(); index++ {
			if id := ebpf.MapID(0); outer.Lookup(index, &id) == nil {
				used[k.pins.innerPath(id)] = true
			}
		}
	}
	paths, _ := filepath.Glob(k.pins.mapPath("inner_*"))
	for _, path := range paths {
		if !used[path] {
			_ = os.Remove(path) // a leftover pin only occupies memory
		}
	}
}
