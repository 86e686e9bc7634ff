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

// These are thresholds for the free space in data_dir, in bytes. The gap between the thresholds is larger than a new
// member's data, so that a node does not keep joining and leaving.
const (
	joinSpace  = 64 << 20 // needed to become a member
	leaveSpace = 16 << 20 // below this, a voter gives up its vote while it can still write
)

const savedFile = "store.json"

// saved is the state that survives a restart.
type saved struct {
	Store  identity `json:"store"`
	Roster roster   `json:"roster"`
	Member uint64   `json:"member,omitempty"` // ID of the etcd member whose data this node holds, or 0
	Keys   []string `json:"keys,omitempty"`   // identifies the cluster; see Manager.fingerprints
}

// fingerprints identifies the node's cluster. For each cluster key, it returns a digest of that key and the cluster's
// name.
func (m *Manager) fingerprints() (all []string) {
	for _, secret := range m.opts.Cluster.StoreSecrets() {
		all = append(all, fmt.Sprintf("%.8x", sha256.Sum256(append([]byte(m.opts.ClusterName+" "), secret...))))
	}
	return all
}

// noteMove checks whether the cluster's name or all of its keys have changed since the last save. If so, the node may
// have moved to another cluster, and should use that cluster's store. noteMove therefore lowers the precedence of the
// saved store. It keeps that store's data, because the same cluster may just have got a new name or key.
func (m *Manager) noteMove() {
	now := m.fingerprints()
	if len(m.saved.Keys) > 0 && !slices.ContainsFunc(m.saved.Keys, func(k string) bool { return slices.Contains(now, k) }) {
		m.saved.Store.Since = time.Now().UnixNano()
	}
}

// save writes m.saved to disk. If that fails, every following Manager.round tries again.
func (m *Manager) save() error {
	m.saved.Keys = m.fingerprints()
	err := datadir.Dir{Path: m.opts.DataDir}.Save(savedFile, m.saved)
	m.saveErr = err
	return err
}

// dir returns a directory below data_dir/store.
func (m *Manager) dir(name string) string { return filepath.Join(m.opts.DataDir, "store", name) }

// retire moves a store's data aside, for diagnosis, after another store has replaced it. The data is kept until the
// next replacement.
func (m *Manager) retire(old identity) {
	if _, err := os.Stat(m.dir(old.name())); err == nil {
		m.report("keep the data of the replaced store",
			errors.Join(removeAll(m.dir("replaced")), os.Rename(m.dir(old.name()), m.dir("replaced"))))
	}
}

// retireBackups moves an unrelated store's backups aside, so that Recover does not use them.
func (m *Manager) retireBackups() {
	if len(m.backups()) > 0 {
		to := m.dir("replaced-backups")
		m.report("keep the backups of the replaced store", errors.Join(removeAll(to), os.Rename(m.dir("backups"), to)))
	}
}

// checkSpace returns an error if the free space in dir is below the given number of bytes.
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

// emptyDir creates a directory, or empties the directory if it exists.
func emptyDir(dir string) error { return errors.Join(removeAll(dir), os.MkdirAll(dir, 0o700)) }

// removeAll removes a member's files. It takes ownership of the files first, because lbd may lack CAP_DAC_OVERRIDE, as
// in some containers.
func removeAll(dir string) error {
	_ = chownAll(dir, os.Geteuid(), os.Getegid()) // if this fails, RemoveAll reports the error
	return os.RemoveAll(dir)
}

// chownAll changes the owner of everything in dir. Links that lead out of dir are not followed, because dir's owner is
// less trusted than lbd.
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

// copyAll copies the files of a stopped member, and syncs them to disk.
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
