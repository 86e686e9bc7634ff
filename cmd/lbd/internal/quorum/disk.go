package quorum

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/cmd/lbd/internal/store"
)

// Free bytes in data_dir. The gap is larger than a new member, which would otherwise join and leave in turns.
const (
	joinSpace  = 64 << 20 // a node needs it to become a member
	leaveSpace = 16 << 20 // below it, a voter gives up its vote while it can still write
)

const savedFile = "store.json"

// saved is the state that survives a restart.
type saved struct {
	Store  identity `json:"store"`
	Roster roster   `json:"roster"`
	Member uint64   `json:"member,omitempty"` // whose data is in the directory of Store; 0: none
}

// save writes the state. After an error, each round tries again.
func (m *Manager) save() error {
	err := store.Store{Dir: m.o.DataDir}.Save(savedFile, m.saved)
	m.unsaved = err
	return err
}

// dir returns a directory below data_dir/store.
func (m *Manager) dir(name string) string { return filepath.Join(m.o.DataDir, "store", name) }

// retire keeps the data of a replaced store for diagnosis, until the next one is replaced.
func (m *Manager) retire(old identity) {
	if _, err := os.Stat(m.dir(old.name())); err == nil {
		m.report("keep the data of the replaced store", errors.Join(removeAll(m.dir("replaced")), os.Rename(m.dir(old.name()), m.dir("replaced"))))
	}
}

// checkSpace fails if fewer bytes than least are free.
func checkSpace(dir string, least uint64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return fmt.Errorf("measure the free space of %s: %w", dir, err)
	}
	if st.Bavail*uint64(st.Bsize) < least {
		return fmt.Errorf("%s has less than %d MiB free: free disk space", dir, least>>20)
	}
	return nil
}

// emptyDir creates a directory, or removes its content.
func emptyDir(dir string) error { return errors.Join(removeAll(dir), os.MkdirAll(dir, 0o700)) }

// removeAll removes the files of a member. The unit of lbd lacks CAP_DAC_OVERRIDE, so it must own them.
func removeAll(dir string) error {
	_ = chownAll(dir, os.Geteuid(), os.Getegid()) // RemoveAll reports the consequence
	return os.RemoveAll(dir)
}

// chownAll follows no link out of the directory, whose owner is less trusted than lbd.
func chownAll(dir string, uid, gid int) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	return fs.WalkDir(root.FS(), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return root.Lchown(path, uid, gid)
	})
}

// copyAll copies the files of a member that does not run.
func copyAll(to, from string) error {
	root, err := os.OpenRoot(from)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }()
	if err := os.CopyFS(to, root.FS()); err != nil {
		return err
	}
	dir, err := os.Open(to)
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Syncfs(int(dir.Fd()))
}
