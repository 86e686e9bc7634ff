package datadir

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// The files that a shared configuration refers to are stored separately from the Records, because most generations
// leave those files unchanged.

func (s Dir) shared() string { return filepath.Join(s.Path, "files") }

// ReadShared returns the contents of a generation's shared files (Record.SharedData). id is the value of Record.Shared.
// The caller verifies the data.
func (s Dir) ReadShared(id string) ([]byte, error) {
	return ReadBounded(filepath.Join(s.shared(), id), 2*api.MaxSharedBytes)
}

// keepShared saves a set of shared files, or marks it as the newest if it is already saved. It keeps enough sets for
// all generations in the history.
func (s Dir) keepShared(id string, data []byte) error {
	path, now := filepath.Join(s.shared(), id), time.Now()
	if id == "" || os.Chtimes(path, now, now) == nil {
		return nil
	}
	if err := os.MkdirAll(s.shared(), 0o700); err != nil {
		return fmt.Errorf("create %s: %w", s.shared(), err)
	}
	entries, _ := os.ReadDir(s.shared()) // if this fails, old sets are removed when the next set is saved
	var all []fs.FileInfo
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			all = append(all, info)
		}
	}
	slices.SortFunc(all, func(a, b fs.FileInfo) int { return a.ModTime().Compare(b.ModTime()) })
	for _, old := range all[:max(0, len(all)-KeptGenerations)] {
		os.Remove(filepath.Join(s.shared(), old.Name()))
	}
	if err := putSynced(path, data); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return syncDir(s.shared())
}

// ReplaceShared gives the current generation g another set of shared files, so that the change takes no place in the
// history. digest is the new Record.Files.
func (s Dir) ReplaceShared(g state.Generation, digest, id string, data []byte) error {
	old, err := s.Read(g)
	if err != nil {
		return err
	}
	if err := s.keepShared(id, data); err != nil {
		return err
	}
	r := old
	r.Files, r.Shared, r.SharedReplaced = digest, id, true
	if err := s.keep(r); err != nil {
		return err
	}
	if old.SharedReplaced && old.Shared != id {
		os.Remove(filepath.Join(s.shared(), old.Shared)) // if this fails, keepShared removes it in time
	}
	return nil
}

// DiscardShared moves a damaged set of shared files out of the way, so that the next commit writes it again.
func (s Dir) DiscardShared(id string) { setAside(filepath.Join(s.shared(), id)) }

func (s Dir) lastGood() string { return filepath.Join(s.Path, "last-good-files") }

// ReadLastGood returns the data that WriteLastGood saved. The caller verifies it.
func (s Dir) ReadLastGood() ([]byte, error) { return ReadBounded(s.lastGood(), 2*api.MaxSharedBytes) }

// WriteLastGood saves a fallback copy of the local files that the configuration refers to, such as network lists. If
// data is nil, it deletes the copy.
func (s Dir) WriteLastGood(data []byte) error {
	if data == nil {
		return os.RemoveAll(s.lastGood())
	}
	if err := putSynced(s.lastGood(), data); err != nil {
		return fmt.Errorf("write %s: %w", s.lastGood(), err)
	}
	return syncDir(s.Path)
}

func (s Dir) outdated() string { return filepath.Join(s.Path, "outdated") }

// MarkOutdated records that the node runs a newer configuration than the current generation. The mark is an empty file,
// so it fits on a full disk.
func (s Dir) MarkOutdated() error { return os.WriteFile(s.outdated(), nil, 0o600) }

// IsOutdated reports whether MarkOutdated was called after the last ClearOutdated.
func (s Dir) IsOutdated() bool {
	_, err := os.Stat(s.outdated())
	return err == nil
}

// ClearOutdated undoes MarkOutdated.
func (s Dir) ClearOutdated() error { return os.RemoveAll(s.outdated()) }
