package daemon

import (
	"cmp"
	"path"
	"regexp"
	"runtime/debug"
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
