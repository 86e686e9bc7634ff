// Package static serves files from a route's folder, so that a site needs no second server for its style sheets and
// images. It only chooses the file: os.Root keeps names and links inside the folder, and http.ServeContent handles
// ranges and conditions. The daemon's folders package decides what a worker may read.
package static

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"mime"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/l7"
	"github.com/cirque-lb/lb/l7/nethttp"
)

// Filter returns the filter that serves files from the route's folder. It is the last filter in the route's chain.
func Filter(r *config.Route, log *slog.Logger) l7.Filter {
	f := nethttp.Handler(&folder{Folder: r.Files, prefixes: r.FolderPrefixes(), log: log})
	f.Name = "files"
	response := f.Response
	f.Response = func(s *l7.Session, res *l7.Response) error {
		if res.Status == http.StatusMovedPermanently && s.FromBackend() {
			res.Header.Set("Location", withSlash(s.Request))
		}
		return response(s, res)
	}
	return f
}

// withSlash returns the client's URL with a trailing slash added to the path, for use in a redirect. The file handler
// cannot build this URL itself, because it may only see a rewritten path. The result is relative, so it stays correct
// behind any other proxy and cannot name another host.
func withSlash(r *l7.Request) string {
	return "./" + path.Base(r.Path()) + "/" + r.Target[len(r.Path()):]
}

type folder struct {
	*config.Folder
	prefixes []string
	log      *slog.Logger
	logged   atomic.Int64 // when an error was last logged, as Unix time divided by logEvery
}

// logEvery is the shortest interval at which a route logs that it cannot read a file.
const logEvery = 10 * time.Second

// diskCalls bounds the goroutines that wait for a disk. Each such goroutine occupies a thread, and the Go runtime ends
// a process that has 10 000 threads.
var diskCalls = make(chan struct{}, 256)

func onDisk[T any](ctx context.Context, call func() (T, error)) (none T, err error) {
	select {
	case diskCalls <- struct{}{}:
		defer func() { <-diskCalls }()
		return call()
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

var (
	errNeedsSlash = errors.New("the URL of a folder ends with a slash")
	errNoRoot     = errors.New("the folder is not available")
)

func (f *folder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		respond(w, http.StatusMethodNotAllowed)
		return
	}
	name, ok := f.nameOf(r.URL)
	if !ok {
		respond(w, http.StatusNotFound)
		return
	}
	// Guards have seen the canonical path, in which /a.sql/. names a folder and not the file /a.sql.
	isFolder := strings.HasSuffix(l7.CanonicalPath(r.RequestURI), "/")
	file, err := onDisk(r.Context(), func() (*file, error) { return f.find(name, isFolder) })
	if err != nil {
		f.fail(w, r, err)
		return
	}
	defer file.Close()
	h := w.Header()
	h.Set("Content-Type", cmp.Or(mime.TypeByExtension(path.Ext(file.Name())), "application/octet-stream"))
	// Stop browsers from guessing the type, or they might render an uploaded file with an unknown extension as HTML.
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Etag", fmt.Sprintf(`"%x-%x"`, file.info.ModTime().UnixNano(), file.info.Size()))
	if file.isFallback {
		// The requested file is missing, so the fallback page is served in its place. Make caches revalidate it,
		// because the site's next release can make it stale. That release may replace the scripts that the page refers
		// to, or add the missing file.
		h.Set("Cache-Control", "no-cache")
	}
	http.ServeContent(w, r, "", file.info.ModTime(), io.NewSectionReader(reader{r.Context(), file.File}, 0, file.info.Size()))
}

// nameOf returns the file name below the root that a URL stands for, and whether that file may be served.
func (f *folder) nameOf(u *url.URL) (string, bool) {
	escaped := l7.CanonicalPath(cmp.Or(u.RawPath, u.EscapedPath()))
	for _, prefix := range f.prefixes {
		if rest, ok := l7.CutPrefix(escaped, prefix); ok {
			escaped = rest
			break
		}
	}
	escaped = strings.Trim(escaped, "/")
	if escaped == "" {
		return ".", true
	}
	name, err := url.PathUnescape(escaped)
	// Reject an encoded slash (%2F). Routing does not treat it as a path separator, but the file system would.
	hidesSlash := strings.Count(name, "/") != strings.Count(escaped, "/")
	return name, err == nil && !hidesSlash && config.IsServable(name)
}

// file is an open regular file.
type file struct {
	*os.File
	info       fs.FileInfo
	isFallback bool
}

// find opens the file for a name. It opens the root folder each time, so that a deploy takes effect at once.
func (f *folder) find(name string, endsWithSlash bool) (*file, error) {
	root, err := os.OpenRoot(f.Root + "/")
	if err != nil {
		return nil, fmt.Errorf("%w: %v", errNoRoot, err)
	}
	defer root.Close()
	if endsWithSlash {
		name = path.Join(name, f.Index)
	}
	found, err := open(root, name)
	if errors.Is(err, syscall.EISDIR) && !endsWithSlash {
		_, err = root.Stat(path.Join(name, f.Index))
		err = cmp.Or(err, errNeedsSlash)
	}
	if isMissing(err) && f.Fallback != "" {
		name = f.Fallback
		found, err = open(root, name)
	}
	if err == nil {
		found.isFallback = name == f.Fallback
	}
	return found, err
}

func open(root *os.Root, name string) (*file, error) {
	// Without O_NONBLOCK, opening a FIFO would block until it has a writer.
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	switch {
	case err != nil:
	case info.Mode().IsRegular():
		return &file{File: f, info: info}, nil
	case info.IsDir():
		err = syscall.EISDIR
	default:
		err = syscall.ENOENT
	}
	f.Close()
	return nil, err
}

func isMissing(err error) bool {
	errno, _ := errors.AsType[syscall.Errno](err)
	return errno == syscall.ENOENT || errno == syscall.ENOTDIR || errno == syscall.EISDIR || errno == syscall.ENAMETOOLONG
}

func (f *folder) fail(w http.ResponseWriter, r *http.Request, err error) {
	_, fromKernel := errors.AsType[syscall.Errno](err)
	status, fix := http.StatusServiceUnavailable, "`lbctl status` shows the problems of folders"
	switch {
	case r.Context().Err() != nil:
		respond(w, status)
		return
	case errors.Is(err, errNeedsSlash): // the Response hook in Filter adds the Location header
		w.WriteHeader(http.StatusMovedPermanently)
		return
	case isMissing(err):
		respond(w, http.StatusNotFound)
		return
	case errors.Is(err, fs.ErrPermission):
		status, fix = http.StatusForbidden, "let workers.user read the file and its folders"
	case !fromKernel && !errors.Is(err, errNoRoot):
		// This is none of the known errors, so assume that a symlink points outside the root. There is no direct test
		// for that, because package os does not export the error.
		status, fix = http.StatusForbidden, "a link must be relative and stay within the folder; "+
			"copy its target into the folder, or serve the target with its own route"
	}
	period := time.Now().UnixNano() / int64(logEvery)
	last := f.logged.Swap(period)
	if last != period {
		f.log.Error("cannot serve a file", "root", f.Root, "err", err, "fix", fix)
	}
	respond(w, status)
}

func respond(w http.ResponseWriter, status int) { http.Error(w, http.StatusText(status), status) }

// reader reads a file, holding a slot in diskCalls during each read.
type reader struct {
	ctx  context.Context
	file *os.File
}

func (r reader) ReadAt(p []byte, offset int64) (int, error) {
	return onDisk(r.ctx, func() (int, error) { return r.file.ReadAt(p, offset) })
}
