package folder

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io"
	"io/fs"
	"path"
	"strconv"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

var (
	errNeedsSlash = errors.New("the URL of a folder ends with a slash")
	errHidden     = errors.New("the name begins with a dot")
	errForPool    = errors.New("the pool decides about this file")
	errHasBody    = errors.New("its guards cannot run for a request with a body")
	errBusy       = errors.New("too many requests wait for this folder, or hold files open")
)

const (
	hashWait   = 30 * time.Second
	encodeWait = 2 * time.Second // after this time in the queue, a request gets the plain file
)

// content is a file in the form in which a request gets it.
type content struct {
	candidate
	file    *file
	coding  int
	body    []byte  // see needsPin
	source  *source // nil if the bytes are in body
	isLocal bool    // see readsWithoutWaiting
}

// needsPin reports whether a content with this body holds a pin. A short body is sent in one piece.
func needsPin(body []byte) bool { return len(body) > minPiece }

// lookup finds the content for a request, off the loop. It shares no memory with the request, which may end first.
type lookup struct {
	*stage
	names []candidate
	wish  wish
	owner fairshare.Client
	asked time.Duration // loop time

	content
	unhashed *source // the original, if it still needs a hash
	original []byte  // its bytes, if the hash has read them
	err      error

	download *download // belongs to the loop; nil once the request has ended
}

// find opens the first candidate that exists.
func (l *lookup) find(r root) error {
	if err := l.secrets.check(l.disk.folder, r.path, r.movedAt); err != nil {
		return err
	}
	var miss error = syscall.ENOENT
	for _, l.candidate = range l.names {
		if errors.Is(miss, errNeedsSlash) && !l.try.hasPath {
			break // a directory gives way to {path}.html, but not to a page for all paths
		}
		now := time.Now()
		s, err := l.open(r, l.name)
		switch {
		case err == nil && l.isHidden:
			s.Close()
			return errHidden
		case err == nil && (l.isForPool || l.hasPool && l.isBelowAccessFile(r, l.name)):
			s.Close()
			return errForPool
		case l.isForPool && errors.Is(err, fs.ErrPermission):
			return errForPool
		case err == nil:
			l.describe(r, s, now)
			return nil
		case !isMissing(err):
			return err
		case errors.Is(err, syscall.EISDIR) && l.hasIndex(r):
			miss = errNeedsSlash
		}
	}
	return miss
}

// hasIndex reports whether the request would get an index if it added a slash to its path.
func (l *lookup) hasIndex(r root) bool {
	if l.try == nil || !l.try.isIdentity() || l.isIndex || l.isHidden {
		return false
	}
	s, err := l.open(r, path.Join(l.name, l.Index))
	if err == nil {
		s.Close()
	}
	return !isMissing(err)
}

// describe chooses the coding for an open file. It keeps the file or one of its copies open, as l.source.
func (l *lookup) describe(r root, original *source, now time.Time) {
	sources := [len(codings)]*source{plain: original}
	versions := [len(codings)]version{plain: original.version}
	for i := plain + 1; i < len(codings) && l.Precompressed; i++ {
		sources[i] = l.openCopy(r, original, i)
		if s := sources[i]; s != nil {
			versions[i] = s.version
		}
	}
	m, k := &l.disk.service.memory, key{l.disk, l.name}
	l.file = newFile(k, versions, now)
	l.coding = l.wish.codingOf(l.file)
	isCostly := original.hasFixedTime() || !l.file.isOnDisk(l.coding)
	if isCostly || m.isBusy(k) || m.find(k) != nil {
		l.file = m.keep(l.file)
	}
	l.file.users.Add(1) // until complete ends
	l.file.checked.Store(int64(l.asked))
	l.source = original
	if l.file.isOnDisk(l.coding) {
		l.source = sources[l.coding]
	}
	if l.file.tags.Load() == nil {
		l.unhashed = original
	}
	for _, s := range sources {
		if s != nil && s != l.source && s != l.unhashed {
			s.Close()
		}
	}
}

func (l *lookup) needsEncoding() bool {
	return !l.file.isOnDisk(l.coding) && l.file.bodies[l.coding].Load() == nil
}

func (l *lookup) isSlow() bool {
	return l.needsEncoding() || l.unhashed != nil && l.file.size() > maxKept
}

// complete gets the tags and the bytes of the file that was found. Only a source that the download reads stays open.
func (l *lookup) complete() {
	if l.file != nil {
		defer l.file.users.Add(-1)
	}
	if l.unhashed != nil {
		l.err = l.hash()
		if l.unhashed != l.source {
			l.unhashed.Close()
		}
	}
	if l.err == nil && l.needsEncoding() {
		l.err = l.encode()
	}
	if l.err == nil {
		l.err = l.load()
	}
	if l.source != nil && (l.err != nil || l.body != nil) {
		l.source.Close()
		l.source = nil
	}
}

func (l *lookup) enter(g *fairshare.Gate, wait time.Duration) bool {
	ctx, cancel := context.WithTimeout(context.Background(), wait)
	defer cancel()
	return g.Acquire(ctx, l.owner) == nil
}

func (l *lookup) hash() error {
	if f := l.file; f.size() <= maxHashed {
		l.original = make([]byte, f.size())
		err := l.unhashed.read(l.original, 0)
		if err == nil { // a cryptographic hash would cost a rarely requested file more than its response
			f.tags.Store(f.newTags(strconv.FormatInt(f.size(), 16)+"-"+strconv.FormatUint(xxhash.Sum64(l.original), 16), f.isYoung))
		}
		return err
	}
	if l.file.size() > maxKept {
		if !l.enter(l.disk.hashing, hashWait) {
			return errBusy
		}
		defer l.disk.hashing.Release()
	}
	if l.file.tags.Load() != nil {
		return nil
	}
	sum := sha256.New()
	_, err := io.CopyN(sum, l.unhashed, l.file.size())
	if err := cmp.Or(l.unhashed.verify(), err); err != nil {
		return err
	}
	l.file.tags.Store(l.file.newTags(hex.EncodeToString(sum.Sum(nil)[:16]), false))
	return nil
}

// encode stores a compressed copy, unless an earlier request in the queue has done so. Without the time or the memory
// for that, it selects the plain file.
func (l *lookup) encode() error {
	s, f := l.disk.service, l.file
	if !l.enter(l.disk.encoding, encodeWait) {
		l.coding = plain
		return nil
	}
	defer l.disk.encoding.Release()
	if !l.needsEncoding() {
		return nil
	}
	if !s.memory.grow(f, f.size()) {
		l.coding = plain
		return nil
	}
	var encoded []byte
	whole := make([]byte, f.size())
	err := l.source.read(whole, 0)
	if err == nil {
		s.encoders <- struct{}{} // taken after the read, so that a hanging disk holds none
		encoded, err = l.wish.compression.Encode(codings[l.coding].name, whole)
		<-s.encoders
	}
	if err == nil {
		f.bodies[l.coding].Store(&encoded)
	}
	s.memory.grow(f, int64(len(encoded))-f.size())
	return err
}

// load sets l.body, or else takes a share of the descriptors for l.source.
func (l *lookup) load() error {
	s := l.disk.service
	body, err := l.readWhole()
	if errors.Is(err, errGrown) {
		body = nil // a download can tell whether the file has only grown
	} else if err != nil {
		return err
	}
	if body != nil && (!needsPin(body) || s.memory.pin(l.file, l.owner)) {
		l.body = body
		return nil
	}
	if !l.file.isOnDisk(l.coding) {
		l.coding = plain
	}
	if err := l.source.noteEnd(); err != nil {
		return err
	}
	if !s.open.Acquire(l.owner, s.maxOpen()) {
		return errBusy
	}
	l.isLocal = readsWithoutWaiting(l.source)
	l.considerSnapshot()
	return nil
}

// readWhole returns the body if it is short or can stay in memory, and otherwise nil.
func (l *lookup) readWhole() ([]byte, error) {
	m, kept, size := &l.disk.service.memory, &l.file.bodies[l.coding], l.source.size
	if body := kept.Load(); body != nil {
		return *body, nil
	}
	keeps := size <= maxKept && m.grow(l.file, size)
	if !keeps && size > minPiece {
		return nil, nil
	}
	body, err := l.original, error(nil)
	if body == nil || l.source != l.unhashed {
		body = make([]byte, size)
		err = l.source.read(body, 0)
	}
	isKept := keeps && err == nil && kept.CompareAndSwap(nil, &body)
	if keeps && !isKept {
		m.grow(l.file, -size)
	}
	return *cmp.Or(kept.Load(), &body), err
}

// readsWithoutWaiting reports whether the loop can rely on RWF_NOWAIT. A network file system may still ask its server.
func readsWithoutWaiting(s *source) bool {
	var fs unix.Statfs_t
	return unix.Fstatfs(int(s.Fd()), &fs) == nil && isOnLocalDisk(&fs)
}

func isOnLocalDisk(fs *unix.Statfs_t) bool {
	switch fs.Type {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC:
		return true
	}
	return false
}

// deliver runs on the loop.
func (l *lookup) deliver() {
	l.disk.lookups.Release(l.owner)
	d := l.download
	if d == nil {
		l.release(l.owner)
		return
	}
	d.lookup, d.content = nil, l.content
	if l.err != nil {
		d.lookupFailed(l.err)
	} else {
		d.found()
	}
}

func (c *content) release(owner fairshare.Client) {
	if c.source != nil {
		c.file.disk.close(c.source, owner)
	}
	if needsPin(c.body) {
		c.file.disk.service.memory.unpin(c.file, owner)
	}
	*c = content{}
}
