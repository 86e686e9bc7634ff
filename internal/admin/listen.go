package admin

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"time"
)

// Bounds of the servers.
const (
	connections  = 128
	headTime     = 5 * time.Second
	readTime     = 30 * time.Second
	idleTime     = time.Minute
	maxHead      = 16 << 10
	shutdownTime = 2 * time.Second
	dialTime     = time.Second
)

// Group is the Unix group whose members may use the admin socket.
const Group = "lbd-admin"

// ErrServed reports that another process listens on the socket.
var ErrServed = errors.New("another lbd is listening on it; stop it, or set a different admin.socket")

// Listen opens the admin socket with mode 0660. The socket gets the group lbd-admin if that group exists. The socket is
// created under a temporary name, and renamed only after its permissions are set. An existing socket at the path is
// replaced if no process listens there, and causes an error otherwise.
func Listen(path string) (net.Listener, error) { return listen(path, grant) }

// ListenReadOnly opens a socket that every user of the host may use.
func ListenReadOnly(path string) (net.Listener, error) {
	return listen(path, func(path string) error { return os.Chmod(path, 0o666) })
}

func listen(path string, grant func(string) error) (net.Listener, error) {
	if c, err := net.DialTimeout("unix", path, dialTime); err == nil {
		c.Close()
		return nil, fmt.Errorf("listen on %s: %w", path, ErrServed)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	if i, err := os.Lstat(path); err == nil && i.Mode().Type() != fs.ModeSocket {
		return nil, fmt.Errorf("listen on %s: the path exists and is a %s, not a socket", path, kind(i))
	}
	fresh := path + ".new"
	// Remove any socket that a killed process left behind. If that fails, the attempt to listen reports the problem.
	os.Remove(fresh)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: fresh, Net: "unix"})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false) // by the time l is closed, the next supervisor may be using the path
	if err := errors.Join(grant(fresh), os.Rename(fresh, path)); err != nil {
		l.Close()
		os.Remove(fresh)
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	return l, nil
}

func kind(i fs.FileInfo) string {
	if i.IsDir() {
		return "directory"
	}
	return "file"
}

// grant sets the group and the mode of the socket.
func grant(path string) error {
	if g, err := user.LookupGroup(Group); err == nil {
		if id, err := strconv.Atoi(g.Gid); err == nil {
			// Chown fails if lbd runs as an ordinary user who is not in lbd-admin. That is tolerated, and the socket
			// then keeps its original group.
			if err := os.Chown(path, -1, id); err != nil && os.Geteuid() == 0 {
				return err
			}
		}
	}
	return os.Chmod(path, 0o660)
}

// Serve serves the admin socket until ctx ends.
func Serve(ctx context.Context, l net.Listener, c Control, o Options) error {
	return serve(ctx, l, &http.Server{Handler: Handler(c, o)}, o.Log)
}

// ServeReadOnly serves admin.read_only_socket until ctx ends.
func ServeReadOnly(ctx context.Context, l net.Listener, c Control, o Options) error {
	return serve(ctx, l, &http.Server{Handler: ReadOnlyHandler(c, o)}, o.Log)
}

// ServeHTTP serves admin.http until ctx ends.
func ServeHTTP(ctx context.Context, l net.Listener, c Control, o Options) error {
	return serve(ctx, l, &http.Server{Handler: rejectOtherSites(l.Addr(), o.Names, ReadOnly(c, o)), WriteTimeout: readTime}, o.Log)
}

func serve(ctx context.Context, l net.Listener, s *http.Server, log *slog.Logger) error {
	if log == nil {
		log = slog.Default()
	}
	s.ReadHeaderTimeout, s.ReadTimeout, s.IdleTimeout, s.MaxHeaderBytes = headTime, readTime, idleTime, maxHead
	s.ErrorLog = slog.NewLogLogger(log.Handler(), slog.LevelWarn)
	s.BaseContext = func(net.Listener) context.Context { return ctx } // so that event streams end with ctx
	bounded := newConnLimiter(l, connections)
	s.Handler, s.ConnContext = countRequests(s.Handler), withConn
	stop := context.AfterFunc(ctx, func() { l.Close() })
	err := s.Serve(bounded)
	// If ctx has ended, give the open connections time to finish. Serve has returned, so no new ones can be added.
	if !stop() {
		s.SetKeepAlivesEnabled(false)
		bounded.awaitEmpty(shutdownTime) // not s.Shutdown, which would drop a request that is still being read
		s.Close()
		return nil
	}
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}
