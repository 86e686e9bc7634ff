package etcdmember

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/internal/atomicfile"
)

// Intervals and bounds of the upkeep.
const (
	upkeepEvery   = 30 * time.Second // an average; randomised so that members do not defragment together
	upkeepTimeout = 2 * time.Minute
	backupEvery   = time.Hour
	keptBackups   = 24
	backupPage    = 32       // keys per request; a value can have 1.5 MiB
	smallDatabase = 64 << 20 // a database up to this many bytes needs no upkeep
)

// An entry is one key and its value in a backup.
type entry struct {
	Key   []byte `json:"key"`
	Value []byte `json:"value"`
}

// runUpkeep maintains the local voter.
func (m *Manager) runUpkeep(ctx context.Context) {
	var u upkeep
	for sleep(ctx, upkeepEvery/2+rand.N(upkeepEvery)) == nil {
		if v := m.view.Load(); v.voter {
			bounded, cancel := context.WithTimeout(ctx, upkeepTimeout)
			err := errors.Join(u.shrink(bounded, v.own, smallDatabase), m.backUp(bounded, v.own, &u))
			cancel()
			if err != nil && ctx.Err() == nil {
				m.opts.Log.Warn("maintain the store", "err", err)
			}
		}
	}
}

// upkeep is the state that one maintenance pass leaves for the next.
type upkeep struct {
	revision int64 // etcd's revision at the last pass
	backedUp int64 // revision of the last backup
}

// shrink keeps the database small. etcd compacts by itself, but keeps 1000 revisions whatever their size, and never
// returns space to the file system. Once the database reaches its quota, etcd also rejects writes until the alarm is
// cleared.
func (u *upkeep) shrink(ctx context.Context, c *clientv3.Client, small int64) error {
	s, err := statusOf(ctx, c)
	if err != nil {
		return err
	}
	previous := u.revision
	u.revision = s.Header.Revision
	if s.DbSize > small && previous > 0 {
		if _, err := c.Compact(ctx, previous, clientv3.WithCompactPhysical()); err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
			return fmt.Errorf("compact: %w", err)
		}
	}
	if s.DbSize > small && s.DbSize > 2*s.DbSizeInUse {
		if _, err := c.Defragment(ctx, c.Endpoints()[0]); err != nil {
			return fmt.Errorf("defragment: %w", err)
		}
	}
	if len(s.Errors) > 0 && s.DbSize < s.DbSizeQuota/2 {
		_, err = c.AlarmDisarm(ctx, &clientv3.AlarmMember{MemberID: s.Header.MemberId, Alarm: etcdserverpb.AlarmType_NOSPACE})
	}
	return err
}

// backUp writes a backup if the last backup is old and the store has changed since.
func (m *Manager) backUp(ctx context.Context, c *clientv3.Client, u *upkeep) error {
	all := m.backups()
	if len(all) > 0 {
		if st, err := os.Stat(all[len(all)-1]); err == nil && (time.Since(st.ModTime()).Abs() < backupEvery || u.backedUp == u.revision) {
			return nil
		}
	}
	if checkSpace(m.opts.DataDir, joinSpace) != nil {
		return nil // skip the backup, and leave the remaining disk space to etcd
	}
	path := filepath.Join(m.dir("backups"), time.Now().UTC().Format("20060102T150405Z")+".json.gz")
	if err := writeBackup(ctx, c, path); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	u.backedUp = u.revision
	for _, old := range all[:max(0, len(all)+1-keptBackups)] {
		_ = os.Remove(old) // the next backup tries again
	}
	return nil
}

// backups returns the paths of the backups, oldest first.
func (m *Manager) backups() (all []string) {
	files, _ := os.ReadDir(m.dir("backups")) // the directory may not exist yet
	for _, f := range files {
		if filepath.Ext(f.Name()) == ".gz" {
			all = append(all, filepath.Join(m.dir("backups"), f.Name()))
		}
	}
	return all
}

// writeBackup writes all keys at one revision, except the keys that have a lease. Unlike an etcd snapshot, the file
// needs no special tool to restore, and contains no member list.
func writeBackup(ctx context.Context, c *clientv3.Client, path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := atomicfile.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Cleanup() }()
	z := gzip.NewWriter(f)
	out := json.NewEncoder(z)
	for from, revision, more := "\x00", int64(0), true; more; {
		page, err := c.Get(ctx, from, clientv3.WithFromKey(), clientv3.WithRev(revision), clientv3.WithLimit(backupPage))
		if err != nil {
			return err
		}
		more = page.More
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			from = string(kv.Key) + "\x00"
			if kv.Lease != 0 || string(kv.Key) == rosterKey {
				continue
			}
			if err := out.Encode(entry{kv.Key, kv.Value}); err != nil {
				return err
			}
		}
	}
	if err := z.Close(); err != nil {
		return err
	}
	return f.CloseAtomicallyReplace()
}

// readBackup returns all of a backup's entries, or an error. The gzip checksum detects a damaged file.
func readBackup(path string) (all []entry, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	for in := json.NewDecoder(z); err == nil; {
		var e entry
		err = in.Decode(&e)
		if err == io.EOF {
			return all, nil
		}
		all = append(all, e)
	}
	return nil, fmt.Errorf("read %s: %w", path, err)
}
