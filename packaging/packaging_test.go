// Package packaging_test checks what the package installs, as far as a machine
// has the programs for it.
package packaging_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/filter"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// program skips a test when a program is not there.
func program(t *testing.T, name, pkg string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("%s is not here; Debian has it in %s", name, pkg)
	}
	return path
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// inRoot is a directory with the unit and what it starts, for systemd to look at.
func inRoot(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	for path, mode := range map[string]os.FileMode{"usr/sbin/lbd": 0o755, "usr/bin/sh": 0o755} {
		path = filepath.Join(root, path)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, nil, mode); err != nil {
			t.Fatal(err)
		}
	}
	units := filepath.Join(root, "etc/systemd/system")
	if err := os.MkdirAll(units, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"network-online.target", "multi-user.target", "sysinit.target", "basic.target", "shutdown.target"} {
		if err := os.WriteFile(filepath.Join(units, name), []byte("[Unit]\nDefaultDependencies=no\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"lbd.service", "lbd-agent.service", "lbd-stop.service"} {
		if err := os.WriteFile(filepath.Join(units, name), []byte(read(t, name)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestSystemdUnderstandsTheUnit(t *testing.T) {
	analyze := program(t, "systemd-analyze", "systemd")
	out, err := exec.Command(analyze, "--root="+inRoot(t), "--man=no", "verify", "lbd.service", "lbd-agent.service", "lbd-stop.service").
		CombinedOutput()
	if text := strings.TrimSpace(string(out)); err != nil || text != "" {
		t.Errorf("%v\n%s", err, text)
	}
}

// mostExposed is what `systemd-analyze security` says of the unit, of 10: it may fall.
const mostExposed = 4.0

func TestTheUnitIsNotExposed(t *testing.T) {
	analyze := program(t, "systemd-analyze", "systemd")
	out, _ := exec.Command(analyze, "security", "--offline=true", "--no-pager", "./lbd.service").CombinedOutput()
	m := regexp.MustCompile(`exposure level for lbd.service: ([0-9.]+)`).FindSubmatch(out)
	if m == nil {
		t.Skipf("this systemd has no offline check: %.200s", out)
	}
	if got, _ := strconv.ParseFloat(string(m[1]), 64); got > mostExposed {
		t.Errorf("the exposure is %v, at most %v\n%s", got, mostExposed, out)
	}
}

// Package l2 opens packet sockets and raw sockets.
func TestTheUnitPermitsARPAndNeighbourDiscovery(t *testing.T) {
	for _, line := range []string{`CapabilityBoundingSet=.*\bCAP_NET_RAW\b`, `RestrictAddressFamilies=.*\bAF_PACKET\b`} {
		if !regexp.MustCompile("(?m)^" + line).MatchString(read(t, "lbd.service")) {
			t.Errorf("no line matches %s", line)
		}
	}
}

// connect(2) needs write permission, which even root lacks for the socket of another user.
func TestTheUnitPermitsChecksOfUnixSockets(t *testing.T) {
	if !regexp.MustCompile(`(?m)^CapabilityBoundingSet=.*\bCAP_DAC_OVERRIDE\b`).MatchString(read(t, "lbd.service")) {
		t.Error("the supervisor lacks CAP_DAC_OVERRIDE")
	}
}

// The user that workers become and the group of the admin socket.
func TestSystemdMakesTheUsers(t *testing.T) {
	sysusers := program(t, "systemd-sysusers", "systemd")
	root := t.TempDir()
	if err := os.Mkdir(filepath.Join(root, "etc"), 0o755); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(sysusers, "--root="+root, absolute(t, "lbd.sysusers")).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if passwd := read(t,
		filepath.Join(root,
			"etc/passwd")); !regexp.MustCompile(`(?m)^lbd:x:\d+:\d+:Cirque load balancer:/var/lib/lbd:/usr/sbin/nologin$`).MatchString(passwd) {
		t.Errorf("users: %s", passwd)
	}
	if groups := read(t, filepath.Join(root, "etc/group")); !strings.Contains(groups, "\nlbd-admin:x:") &&
		!strings.HasPrefix(groups, "lbd-admin:x:") {
		t.Errorf("groups: %s", groups)
	}
}

func TestSystemdMakesTheDirectoriesAndKeepsTheRightsToTheLogs(t *testing.T) {
	tmpfiles := program(t, "systemd-tmpfiles", "systemd")
	testenv.Need(t, testenv.OtherUsers)
	root := t.TempDir()
	logs := filepath.Join(root, "var/log/lbd")
	if err := errors.Join(os.MkdirAll(logs, 0o755), os.Chmod(logs, 0o710), os.Chown(logs, 0, 4)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(tmpfiles, "--root="+root, "--create", absolute(t, "lbd.tmpfiles")).CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for dir, mode := range map[string]os.FileMode{"run/lbd": 0o755, "var/lib/lbd": 0o750, "var/log/lbd": 0o710} {
		if info, err := os.Stat(filepath.Join(root, dir)); err != nil || info.Mode().Perm() != mode {
			t.Errorf("%s: %v, %v; want %v", dir, info, err, mode)
		}
	}
	if info, err := os.Stat(logs); err != nil || info.Sys().(*syscall.Stat_t).Gid != 4 {
		t.Errorf("the logs have lost their group: %+v, %v", info, err)
	}
}

// A key that the kernel does not have is a mistake here, or one that was renamed.
func TestTheKernelHasWhatSysctlSets(t *testing.T) {
	if _, err := os.Stat("/proc/sys/net/core/netdev_budget"); err != nil {
		t.Skip("needs the host's network namespace, because the others hide the global sysctls")
	}
	keys := 0
	for line := range strings.Lines(read(t, "lbd.sysctl")) {
		key, _, ok := strings.Cut(line, "=")
		if !ok || strings.HasPrefix(line, "#") {
			continue
		}
		keys++
		path := "/proc/sys/" + strings.ReplaceAll(strings.TrimSpace(key), ".", "/")
		if _, err := os.Stat(path); err != nil {
			t.Error(err)
		}
	}
	if keys < 5 {
		t.Errorf("found %d keys", keys)
	}
}

func absolute(t *testing.T, file string) string {
	t.Helper()
	path, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	return path
}

func TestWhatThePackageInstallsAsConfigurationIsValid(t *testing.T) {
	if _, err := config.Parse([]byte(read(t, "lbd.yaml")), config.Options{File: "lbd.yaml"}); err != nil {
		t.Error(err)
	}
}

func TestTheScriptsAreShell(t *testing.T) {
	for _, file := range []string{"postinst", "prerm", "postrm", "build", "version"} {
		if out, err := exec.Command("sh", "-n", file).CombinedOutput(); err != nil {
			t.Errorf("%s: %s", file, out)
		}
	}
	testenv.NeedPrograms(t, "bash")
	for _, file := range []string{"install-test", "dist-test", "image-test", "systemd-test", "systemd-guides"} {
		if out, err := exec.Command("bash", "-n", file).CombinedOutput(); err != nil {
			t.Errorf("%s: %s", file, out)
		}
	}
}

func TestManPagesAreClean(t *testing.T) {
	mandoc := program(t, "mandoc", "mandoc")
	pages, _ := filepath.Glob("man/*")
	if len(pages) != 3 {
		t.Fatalf("found %v", pages)
	}
	// No date: the same source gives the same page.
	out, _ := exec.Command(mandoc, append([]string{"-T", "lint", "-W", "warning"}, pages...)...).CombinedOutput()
	for line := range strings.Lines(string(out)) {
		if !strings.Contains(line, "missing date") {
			t.Error(line)
		}
	}
}

// An operator who starts with an example must not lose the dashboard, nor fill the journal.
func TestInstalledExamplesKeepTheDashboardAndTheAccessLogOff(t *testing.T) {
	list := regexp.MustCompile(`examples/\{(.*?)\}\.yaml`).FindStringSubmatch(read(t, "nfpm.yaml"))
	if list == nil {
		t.Fatal("nfpm.yaml has no examples")
	}
	for _, name := range strings.Split(list[1], ",") {
		file := "../examples/" + name + ".yaml"
		c, err := config.Parse([]byte(read(t, file)), config.Options{File: file, Filters: filter.Check()})
		if err != nil {
			t.Error(err)
		} else if c.Admin.HTTP == "" || c.Log.Access != "off" {
			t.Errorf("%s: admin.http is %s, log.access is %s", file, c.Admin.HTTP, c.Log.Access)
		}
	}
}

// The version comes from the changelog: before a release with the commit, afterwards alone.
func TestTheVersionIsThatOfTheChangelog(t *testing.T) {
	for heading, want := range map[string]string{
		"0.2.0 - Unreleased": "0.2.0~git.unknown",
		"0.2.0 - 2027-01-15": "0.2.0",
	} {
		root := t.TempDir() // not in a git repository
		for name, text := range map[string]string{
			"CHANGELOG.md":      "# Changelog\n\n## " + heading + "\n\n- a change\n\n## 0.1.0 - 2026-12-30\n",
			"packaging/version": read(t, "version"),
		} {
			if err := os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		if out, err := exec.Command(filepath.Join(root, "packaging/version")).Output(); err != nil ||
			strings.TrimSpace(string(out)) != want {
			t.Errorf("%s: got %s, %v; want %s", heading, out, err, want)
		}
	}
}

func TestThePackageLogsRequestsToAFileThatLogrotateCovers(t *testing.T) {
	c, err := config.Parse([]byte(read(t, "lbd.yaml")), config.Options{File: "lbd.yaml"})
	if err != nil {
		t.Fatal(err)
	}
	pattern, _, _ := strings.Cut(read(t, "lbd.logrotate"), " ")
	if covered, _ := filepath.Match(pattern, c.Log.Access); !covered || c.Admin.HTTP == "" {
		t.Errorf("logrotate covers %s, log.access is %s, admin.http is %s", pattern, c.Log.Access, c.Admin.HTTP)
	}
}
