package lan

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const bootTime = 2 * time.Minute

// A Machine is a host of the LAN that boots systemd, so that a suite can install the package of lbd. Its files outlast
// a boot. It needs the script packaging/boot below the working directory.
type Machine struct {
	*rig.Node // the lbd of the package; only its admin API works
	Name      string

	lan    *LAN
	disk   string
	pid    atomic.Int64 // systemd's process ID; 0 while the machine is off
	booted *rig.Daemon
}

// Machine returns a host that has joined as a machine, which is off. The caller closes it before the LAN.
func (l *LAN) Machine(host string) (*Machine, error) {
	m := &Machine{Node: l.Node(host), Name: host, lan: l, disk: filepath.Join(l.Dir, host+"-disk")}
	if err := errors.Join(os.Mkdir(m.disk, 0o755), os.MkdirAll(m.Dir, 0o755)); err != nil {
		return nil, err
	}
	return m, syscall.Mount("none", m.disk, "tmpfs", 0, "")
}

// Boot connects the link, and returns when systemd has started the enabled units.
func (m *Machine) Boot() (err error) {
	if err := m.SetLink("up"); err != nil {
		return err
	}
	m.booted, err = rig.StartDaemon(m.Host.Command("packaging/boot", m.disk, m.Name), m.Log)
	if err != nil {
		return err
	}
	err = rig.Until(context.Background(), bootTime, func() error {
		text, _ := os.ReadFile(m.disk + ".pid")
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil {
			return fmt.Errorf("%s does not boot: see %s", m.Name, m.Log)
		}
		m.pid.Store(int64(pid))
		if own, _ := os.ReadFile(m.Path("/proc/1/comm")); string(own) != "systemd\n" {
			return fmt.Errorf("the first process of %s is %q", m.Name, own)
		}
		_, err = m.Shell("systemctl is-active bare.target")
		return err
	})
	run := filepath.Dir(m.Socket())
	return errors.Join(err, os.RemoveAll(run), os.Symlink(m.Path("/run/lbd"), run))
}

// Path returns the name on this host of a file of the running machine.
func (m *Machine) Path(file string) string { return fmt.Sprintf("/proc/%d/root%s", m.pid.Load(), file) }

// Shell runs a line of sh as root of the machine, and returns its output.
func (m *Machine) Shell(line string, a ...any) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTime)
	defer cancel()
	line = fmt.Sprintf(line, a...)
	c := exec.CommandContext(ctx, "nsenter", "-t", fmt.Sprint(m.pid.Load()), "-a", "sh", "-ec", line)
	c.Env, c.WaitDelay = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND=noninteractive"}, time.Minute
	out, err := c.CombinedOutput()
	if err != nil {
		return out, fmt.Errorf("%s on %s: %w: %s", line, m.Name, err, out)
	}
	return out, nil
}

// InstallPackage installs a Debian package of this host, and keeps edited configuration files.
func (m *Machine) InstallPackage(file string) ([]byte, error) {
	if err := rig.Install(m.Path("/run/lbd.deb"), file); err != nil {
		return nil, err
	}
	return m.Shell("dpkg -i --no-triggers --force-confold /run/lbd.deb")
}

// SetLink sets the machine's port of the bridge "up" or "down".
func (m *Machine) SetLink(state string) error {
	return m.lan.kindOf(m.Name).SetLinks(m.lan.Bridge, m.Name, state)
}

// Kill ends all processes of the machine at once, as a loss of power does. Its pins and programs end with its mounts.
func (m *Machine) Kill() error {
	pid := m.pid.Swap(0)
	if pid == 0 {
		return nil
	}
	_ = syscall.Kill(int(pid), syscall.SIGKILL) // it may have ended
	select {
	case <-m.booted.Ended:
		return nil
	case <-time.After(bootTime):
		return fmt.Errorf("%s has not ended after %v", m.Name, bootTime)
	}
}

// Close kills the machine, and removes its files.
func (m *Machine) Close() error {
	return errors.Join(m.Kill(), syscall.Unmount(m.disk, syscall.MNT_DETACH))
}
