package supervisor

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/pace"
)

// A confined worker cannot open /etc/hosts or /etc/resolv.conf once the file has been replaced, so the supervisor sends
// it their contents.

const (
	resolverInterval = 5 * time.Second // package net checks these files just as often
	maxResolverFile  = 8 << 20         // bytes
)

// runResolver sends the files to each worker that lacks their current version. That includes new and adopted workers,
// because the supervisor does not know what they have read.
func (sv *Supervisor) runResolver() {
	sent := map[*worker]string{}
	for {
		select {
		case <-pace.After(resolverInterval):
		case <-sv.ctx.Done():
			return
		}
		sent = sv.sendResolverFiles(sent)
	}
}

// sendResolverFiles takes and returns the version that each worker has received.
func (sv *Supervisor) sendResolverFiles(before map[*worker]string) (sent map[*worker]string) {
	version := versionOf(control.HostsFile) + versionOf(control.ResolvConfFile)
	read := sync.OnceValues(sv.readResolverFiles)
	sent = map[*worker]string{}
	for _, w := range sv.connected() {
		if before[w] != version {
			files, err := read()
			if err != nil || sv.isUnresponsive(w) {
				continue
			}
			if _, err := w.conn.Quick(sv.ctx, control.OpResolver, files, nil, nil); err != nil {
				continue // the next round tries again
			}
		}
		sent[w] = version
	}
	return sent
}

// versionOf returns a text that changes whenever a file is replaced, written or given other permissions.
func versionOf(path string) string {
	var st unix.Stat_t
	_ = unix.Stat(path, &st) // a missing file has the zero values
	return fmt.Sprintln(st.Dev, st.Ino, st.Size, st.Ctim)
}

// readResolverFiles reads the files as the workers' user, so that a worker learns no more than a new worker could read.
func (sv *Supervisor) readResolverFiles() (files control.ResolverFiles, err error) {
	read := func(path string, to *[]byte) (err error) {
		*to, err = datadir.ReadBounded(path, maxResolverFile)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			return nil // package net also treats such a file as empty
		}
		return err
	}
	err = sv.AsWorker(func() error {
		return errors.Join(read(control.HostsFile, &files.Hosts), read(control.ResolvConfFile, &files.ResolvConf))
	})
	note := ""
	if err != nil {
		note = fmt.Sprintf("workers do not learn of a new %s or %s until `lbctl upgrade`: %v",
			control.HostsFile, control.ResolvConfFile, err)
	}
	sv.note("resolver", note)
	return files, err
}
