package worker

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// systemPaths are the files and directories that every worker may read. They contain no secrets, and the proxy or the
// standard library opens them on demand. The supervisor reads all other files on the workers' behalf.
var systemPaths = []string{
	// Limits and usage of memory and sockets.
	"/proc/self", "/proc/sys/net", "/sys/fs/cgroup",
	// The resolver's files. A worker looks up the host names of log servers and collectors, and custom filters may look
	// up others. The paths under /run are needed because resolv.conf may be a link to a file there.
	hostsFile, resolverFile, "/etc/nsswitch.conf", "/etc/services", "/etc/protocols", "/run/systemd/resolve", "/run/resolvconf",
	// The CA certificates for crypto/x509, and the targets of their links. The parent directories are excluded, because
	// they hold private keys.
	"/etc/ssl/certs", "/etc/ssl/cert.pem", "/etc/pki/tls/certs", "/etc/pki/ca-trust", "/etc/ca-certificates",
	"/var/lib/ca-certificates", "/usr/share/ca-certificates", "/usr/local/share/ca-certificates",
	// For package time, and for programs whose handlers use package mime.
	"/usr/share/zoneinfo", "/usr/share/mime", "/etc/mime.types",
}

// Rights and flags of landlock(7), with the version of the ABI that introduced them.
const (
	readRights  = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR
	firstRights = unix.LANDLOCK_ACCESS_FS_MAKE_SYM<<1 - 1 // all the rights in ABI version 1
	referABI    = 2
	truncateABI = 3
	threadsABI  = 8
)

// landlockABI returns the version of Landlock that the kernel offers.
func landlockABI() (int, error) {
	abi, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return 0, errno
	}
	return int(abi), nil
}

// restrictFiles uses Landlock to limit which files this process can open. The process may read systemPaths, and may use
// the paths in g as declared there. The limit does not apply to memory files, or to descriptors that are already open.
// Landlock also denies access to the memory and descriptors of all other processes.
func restrictFiles(abi int, g Grants) error {
	// Load the local time zone before Landlock applies, because TZ may name a file that will then be unreadable.
	_, _ = time.Now().Zone()
	rights := unix.LandlockRulesetAttr{Handled_access_fs: firstRights}
	if abi >= referABI {
		// By default, Landlock forbids moving a file to another directory. Add the REFER right to the ruleset, so that
		// rules can permit such moves.
		rights.Handled_access_fs |= unix.LANDLOCK_ACCESS_FS_REFER
	}
	if abi >= truncateABI {
		rights.Handled_access_fs |= unix.LANDLOCK_ACCESS_FS_TRUNCATE
	}
	rules, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&rights)), unsafe.Sizeof(rights), 0)
	if errno != 0 {
		return errno
	}
	defer unix.Close(int(rules))
	err := permit(rules, os.Getenv("GOCOVERDIR"), rights.Handled_access_fs) // a build with -cover writes there at its exit
	for _, path := range slices.Concat(systemPaths, filepath.SplitList(os.Getenv("SSL_CERT_DIR")), []string{os.Getenv("SSL_CERT_FILE")}) {
		err = errors.Join(err, permit(rules, path, readRights))
	}
	for path, granted := range g.rights() {
		err = errors.Join(err, permit(rules, path, granted&rights.Handled_access_fs))
	}
	if err != nil {
		return err
	}
	if abi >= threadsABI {
		_, _, errno = unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, rules, unix.LANDLOCK_RESTRICT_SELF_TSYNC, 0)
	} else {
		_, _, errno = syscall.AllThreadsSyscall(unix.SYS_LANDLOCK_RESTRICT_SELF, rules, 0, 0)
		if errno == unix.ENOTSUP {
			return errCgo
		}
	}
	if errno != 0 {
		return errno
	}
	return nil
}

// errCgo means that neither the kernel nor the Go runtime can apply Landlock to all threads.
var errCgo = errors.New("before Linux 7.0, it needs a build with CGO_ENABLED=0")

// permit adds a rule for a file, or for everything below a directory. A path that cannot be opened is skipped.
func permit(rules uintptr, path string, rights uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	// For a path under /proc, keep the descriptor open on purpose. Otherwise procfs might give the path a new inode,
	// and the rule applies only to the old one.
	if !strings.HasPrefix(path, "/proc/") {
		defer unix.Close(fd)
	}
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFDIR {
		rights &= fileRights
	}
	rule := unix.LandlockPathBeneathAttr{Allowed_access: rights, Parent_fd: int32(fd)}
	_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, rules, unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
	if errno != 0 {
		return fmt.Errorf("permit %s: %w", path, errno)
	}
	return nil
}
