//go:build linux

package daemon

import (
	"cmp"
	"path"
	"regexp"
	"runtime/debug"
	"strings"
)

func buildInfo() *debug.BuildInfo {
	info, _ := debug.ReadBuildInfo()
	return cmp.Or(info, new(debug.BuildInfo))
}

// programName returns the name in a program's default directories. It is the name that go build gives the executable,
// and so stays the same if the next build is installed as edge-2.
func programName(info *debug.BuildInfo, executable string) string {
	name := regexp.MustCompile(`/v[0-9]+$`).ReplaceAllString(info.Path, "")
	if name == "" || name == "command-line-arguments" { // as after go build main.go
		name = executable
	}
	return regexp.MustCompile(`[^\w-]`).ReplaceAllString(path.Base(name), "-")
}

func (p *program) version() string {
	if p.Version != "" {
		return p.Version
	}
	return versionOf(buildInfo())
}

// versionOf returns the version of the main module, or the VCS revision of a work tree without a tag, or else "dev".
func versionOf(info *debug.BuildInfo) string {
	version, hasVersion := strings.CutPrefix(info.Main.Version, "v")
	for _, s := range info.Settings {
		if s.Key != "vcs.revision" || len(s.Value) < 12 {
			continue
		}
		if isPseudoVersion := strings.Contains(version, s.Value[:12]); isPseudoVersion || !hasVersion {
			return s.Value[:12]
		}
	}
	if hasVersion {
		return version
	}
	return "dev"
}
