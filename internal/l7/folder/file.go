package folder

import (
	"cmp"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// codings lists the forms in which a file can be sent. Of the copies beside a file, an earlier one is preferred.
var codings = [...]struct{ name, extension string }{plain: {"identity", ""}, {"br", ".br"}, {"zstd", ".zst"}, {"gzip", ".gz"}}

const plain = 0

// version identifies the content of a file on this host. It is zero if there is no such file.
type version struct {
	device, inode, links uint64
	size                 int64
	modified, changed    syscall.Timespec
}

func versionOf(info fs.FileInfo) version {
	st := info.Sys().(*syscall.Stat_t)
	return version{st.Dev, st.Ino, uint64(st.Nlink), st.Size, st.Mtim, st.Ctim}
}

// hasFixedTime reports whether a build tool gives this time to every release: Nix and buildpacks one before 2000, Bazel the
// first moment of that year in some time zone, and hatchling 2 February 2020.
func (v *version) hasFixedTime() bool {
	const secondOfJanuary2000, hatchling = 946771200, 1580601600
	return v.modified.Sec < secondOfJanuary2000 || v.modified.Sec == hatchling
}

// maxHashed is the size up to which a file's ETag comes from its content, whatever its time. Any reproducible build can
// give all releases one time, and a page that names hashed scripts keeps its size.
const maxHashed = 64 << 10

// file describes one version of a file.
type file struct {
	key
	versions     [len(codings)]version // of the file, and of the compressed copies beside it
	mediaType    string
	lastModified [len(codings)]string // "" if the time is fixed
	isYoung      bool                 // it or a copy was found in the second of its last change, which another version may get too

	tags    atomic.Pointer[tags]                   // nil until a small file, or one with a fixed time, has been hashed
	sums    [len(codings)]atomic.Pointer[checksum] // of each whole file on the disk, once it has been read
	bodies  [len(codings)]atomic.Pointer[[]byte]
	checked atomic.Int64 // the loop time at which this was last known to be the current version
	users   atomic.Int32 // goroutines that may be adding to it
	cost    int64        // bytes; guarded by memory.mu
	pins    int          // see memory.pin; guarded by memory.mu

	snapshot atomic.Pointer[os.File] // see snapshot.go
	copied   atomic.Int64            // bytes that a snapshot would have sent
}

// tags holds a file's ETag for each coding.
type tags [len(codings)]string

// newTags returns the tags for an original that text identifies. The tag of a copy on the disk identifies that copy
// too, because a deploy writes it separately.
func (f *file) newTags(text string, isYoung bool) *tags {
	all := &tags{plain: `"` + text + `"`}
	for i := plain + 1; i < len(all); i++ {
		tag := all[plain]
		if f.isOnDisk(i) {
			tag = `"` + text + "-" + f.versions[i].text(isYoung) + `"`
		}
		all[i] = httpfield.TagWithCoding(tag, codings[i].name)
	}
	return all
}

// youngTags returns the tags that f had while it was young. It must have its tags.
func (f *file) youngTags() *tags {
	if f.size() <= maxHashed {
		return f.newTags(strings.Trim(f.tags.Load()[plain], `"`), true)
	}
	return f.newTags(f.versions[plain].text(true), true)
}

func newFile(k key, versions [len(codings)]version, now time.Time) *file {
	f := &file{key: k, versions: versions, mediaType: cmp.Or(config.MediaType(k.name), "application/octet-stream")}
	if versions[plain].hasFixedTime() {
		return f
	}
	const tick = 20 * time.Millisecond // the clock of file systems lags by less than this
	for i := range versions {
		if f.isOnDisk(i) {
			second := time.Unix(versions[i].modified.Sec, 0)
			f.isYoung = f.isYoung || now.Sub(second).Abs() < time.Second+tick
			f.lastModified[i] = second.UTC().Format("Mon, 02 Jan 2006 15:04:05 GMT")
		} else {
			f.lastModified[i] = f.lastModified[plain]
		}
	}
	if f.size() > maxHashed {
		f.tags.Store(f.newTags(versions[plain].text(f.isYoung), f.isYoung))
	}
	return f
}

// text identifies a version by its size and whole seconds, which survive tar. A young file needs the fraction too.
func (v *version) text(isYoung bool) string {
	text := strconv.AppendInt(make([]byte, 0, 48), v.modified.Sec, 16)
	if isYoung {
		text = strconv.AppendInt(append(text, '.'), v.modified.Nsec, 16)
	}
	return string(strconv.AppendInt(append(text, '-'), v.size, 16))
}

func (f *file) size() int64 { return f.versions[plain].size }

func (f *file) isOnDisk(coding int) bool { return f.versions[coding] != version{} }

// wish says which codings a request may get.
type wish struct {
	compression stock.Compression // nil if the folder does not compress
	coding      int               // the choice of compression
	qualities   [len(codings)]int // the client's q-values, for the copies beside a file
	mediaType   string            // from a backend, or ""
}

// maxEncoded is the size of the largest file that is compressed.
const maxEncoded = 32 << 20

func (w *wish) covers(f *file) bool {
	return w.compression != nil && w.compression.Covers(cmp.Or(w.mediaType, f.mediaType), f.size())
}

func (w *wish) codingOf(f *file) int {
	best, needs := plain, max(1, w.qualities[plain])
	for i := plain + 1; i < len(codings); i++ {
		if w.qualities[i] >= needs && f.isOnDisk(i) {
			best, needs = i, w.qualities[i]+1
		}
	}
	if best == plain && f.size() <= maxEncoded && w.covers(f) {
		return w.coding
	}
	return best
}
