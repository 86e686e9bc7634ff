package rig

import (
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

//go:embed debian.sh
var debianScript string

// Debian returns the path of a command that runs a program of another Debian release, with the
// libraries of that release. The first call unpacks the package and its dependencies into the
// user's cache directory, and installs nothing. It needs a Debian host.
func Debian(release, pkg, program string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "cirque-bench", release)
	if out, err := exec.Command("sh", "-c", debianScript, "debian.sh", dir, release, pkg, program).CombinedOutput(); err != nil {
		return "", fmt.Errorf("unpack %s of Debian %s into %s: %w: %s", pkg, release, dir, err, out)
	}
	return filepath.Join(dir, "packages", pkg, program), nil
}
