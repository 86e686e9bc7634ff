package etcdmember

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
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
	Keys   []string `json:"keys,omitempty"`   // result of fingerprints
}

// fingerprints identify the cluster of the node, by its name with each of its keys.
func (m *Manager) fingerprints() (all []string) {
	for _, secret := range m.o.Cluster.StoreSecrets() {
		all = append(all, fmt.Sprintf("%.8x", sha256.Sum256(append([]byte(m.o.ClusterName+" "), secret...))))
	}
	return all
}

// noteMove lets the saved store yield to that of the other nodes, if the node may have moved to another cluster. It
// deletes nothing, because a new key or name of the same cluster looks alike.
func (m *Manager) noteMove() {
	now := m.fingerprints()
	if len(m.saved.Keys) > 0 && !slices.ContainsFunc(m.saved.Keys, func(k string) bool { return slices.Contains(now, k) }) {
		m.saved.Store.Since = time.Now().UnixNano()
	}
}

// save writes the state. After an error, each round tries again.
func (m *Manager) save() error {
	m.saved.Keys = m.fingerprints()
	err := datadir.Dir{Path: m.o.DataDir}.Save(savedFile, m.saved)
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

// retireBackups keeps the backups of an unrelated store out of the reach of Recover.
func (m *Manager) retireBackups() {
	if len(m.backups()) > 0 {
		to := m.dir("replaced-backups")
		m.report("keep the backups of the replaced store", errors.Join(removeAll(to), os.Rename(m.dir("backups"), to)))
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

// removeAll removes the files of a member. Without CAP_DAC_OVERRIDE, as in some containers, lbd must own them.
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
