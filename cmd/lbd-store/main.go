// Lbd-store is one member of the etcd cluster that serialises the edits to a shared configuration.
//
// Only lbd starts it (package daemon/internal/etcdmember). It runs as a separate process for two reasons: etcd exits
// the process on a fatal error, and the member must keep voting while lbd is replaced. Keep the flags and inherited
// descriptors compatible, because the two binaries may have different versions.
package main

import (
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/privilege"
)

// This process runs as a user who cannot open these files by path. So lbd opens them, and passes the descriptors.
// Descriptor 3 refers to the lbd-store binary itself.
const (
	dataDir      = "/proc/self/fd/4"
	identityFile = "/proc/self/fd/5" // certificate and key
	trustedFile  = "/proc/self/fd/6" // certificates of the other members and the clients
	lockFD       = 7
)

// lockCheckEvery is how often the process checks that its lock file still exists. Without that file lbd cannot find the
// process, so the process exits.
const lockCheckEvery = 5 * time.Second

var (
	name    = flag.String("name", "", "name of the node")
	client  = flag.String("client", "", "address and port for clients")
	peer    = flag.String("peer", "", "address and port for other members")
	mode    = flag.String("mode", "", "create a store, join one, resume as its member, or recover it without the other members")
	members = flag.String("members", "", "for join: name=URL of all members, separated by commas")
	store   = flag.String("store", "", "name of the store in its certificates")
	tag     = flag.String("tag", "", "text to write to the lock file, so that a later lbd recognises these settings")
)

func main() {
	var as privilege.User
	privilege.UserFlag(flag.CommandLine, &as)
	flag.Parse()
	if *store == "" {
		fmt.Fprintln(os.Stderr, "lbd starts this program by itself, after `lbctl config adopt` in a cluster")
		os.Exit(2)
	}
	if err := run(as); err != nil {
		fmt.Fprintln(os.Stderr, "lbd-store:", err)
		os.Exit(1)
	}
}

func run(as privilege.User) error {
	// Set the process name. lbd executes this binary through a descriptor, so ps would otherwise show the descriptor's
	// number.
	_ = os.WriteFile("/proc/self/comm", []byte("lbd-store"), 0)
	if err := privilege.Drop(as); err != nil {
		return err
	}
	// Use a single thread. A request passes through many goroutines, and waking other threads for them would cost more
	// than handling the request.
	runtime.GOMAXPROCS(1)
	if err := lock(); err != nil {
		return err
	}
	// Change to a writable directory. etcd mistakes the name of its abstract Unix socket for a file in the working
	// directory, and tries to remove that file. In a read-only directory, the attempt would fail.
	if err := os.Chdir(dataDir); err != nil {
		return err
	}
	c, err := configure()
	if err != nil {
		return err
	}
	e, err := embed.StartEtcd(c)
	if err != nil {
		return err
	}
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGTERM, unix.SIGINT)
	for check := time.Tick(lockCheckEvery); ; {
		select {
		case <-stop:
			// Stop hands the leadership to another member. e.Close is not used, because it would also wait for the
			// clients' watches to end.
			e.Server.Stop()
			return nil
		case err := <-e.Err():
			return err
		case <-e.Server.StopNotify():
			return errors.New("the member was removed from the store")
		case <-check:
			var st unix.Stat_t
			if unix.Fstat(lockFD, &st) == nil && st.Nlink == 0 {
				e.Server.Stop()
				return errors.New("the lock file in run_dir was removed")
			}
		}
	}
}

// lock takes a POSIX lock on the lock file. A later lbd finds this process by asking the kernel who holds the lock.
func lock() error {
	if err := unix.FcntlFlock(lockFD, unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		return fmt.Errorf("lock run_dir against another lbd-store: %w", err)
	}
	// Write the -tag flag to the lock file, so that a later lbd can tell which settings this process has. Errors can be
	// ignored: an lbd that finds no tag just restarts this process.
	_ = unix.Ftruncate(lockFD, 0)
	_, _ = unix.Pwrite(lockFD, []byte(*tag), 0)
	return nil
}

func configure() (*embed.Config, error) {
	c := embed.NewConfig()
	c.Name, c.Dir, c.InitialClusterToken = *name, dataDir, *store
	c.ListenClientUrls = []url.URL{{Scheme: "https", Host: *client}}
	c.ListenPeerUrls = []url.URL{{Scheme: "https", Host: *peer}}
	// Add an HTTP listener that no client uses. With a separate HTTP listener, etcd serves gRPC directly instead of
	// through the slower net/http.
	c.ListenClientHttpUrls = []url.URL{{Scheme: "unixs", Host: "@lbd-store-" + rand.Text()}}
	c.AdvertiseClientUrls, c.AdvertisePeerUrls = c.ListenClientUrls, c.ListenPeerUrls
	c.InitialCluster = c.InitialClusterFromName(c.Name)
	c.ClientTLSInfo = transport.TLSInfo{
		CertFile: identityFile, KeyFile: identityFile, TrustedCAFile: trustedFile, ClientCertAuth: true,
		// Do not check host names, because the certificates carry the store's name instead.
		ServerName: *store, SkipClientSANVerify: true,
	}
	c.PeerTLSInfo, c.TlsMinVersion = c.ClientTLSInfo, "TLS1.3"
	c.EnableGRPCGateway = false
	c.LogLevel = "warn"
	c.AutoCompactionMode, c.AutoCompactionRetention = embed.CompactorModeRevision, "1000"
	// Take snapshots often. etcd keeps all log entries since the last snapshot in memory, and one entry can exceed 1
	// MiB.
	c.SnapshotCount, c.SnapshotCatchUpEntries = 500, 100
	wal.SegmentSizeBytes = 8 << 20 // keep WAL segments small, because etcd preallocates two
	// Turn off etcd's safety check for membership changes, because it rejects them for 5 s after each new connection.
	// lbd checks these changes instead.
	c.StrictReconfigCheck = false

	switch *mode {
	case "create":
	case "join":
		c.ClusterState, c.InitialCluster = embed.ClusterStateFlagExisting, *members
	case "resume", "recover":
		// Refuse to start without the write-ahead log, because etcd would create an empty store.
		if !wal.Exist(filepath.Join(dataDir, "member", "wal")) {
			return nil, errors.New("the member's log is missing from data_dir")
		}
		c.ForceNewCluster = *mode == "recover"
	default:
		return nil, fmt.Errorf("unknown mode %q: install lbd and lbd-store of the same version", *mode)
	}
	return c, nil
}
