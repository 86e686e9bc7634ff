package daemon

import (
	"runtime/debug"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestEachProgramHasItsOwnDirectories(t *testing.T) {
	for main, name := range map[string]string{"a.example/edge/v2": "edge", "a.example": "a-example", "command-line-arguments": "file"} {
		host := &config.Host{Name: "n", Program: programName(&debug.BuildInfo{Path: main}, "./file")}
		c, err := config.Parse(nil, config.Options{Host: host})
		if err != nil {
			t.Fatal(err)
		}
		got := [...]string{c.Node.RunDir, c.Node.DataDir, c.Fastpath.Pins}
		if want := [...]string{"/run/lbd." + name, "/var/lib/lbd." + name, "/sys/fs/bpf/lbd/n-" + name}; got != want {
			t.Errorf("%s: got %v, want %v", main, got, want)
		}
	}
}

func TestAnInstalledProgramHasTheVersionOfItsModule(t *testing.T) {
	const revision = "0123456789abcdef"
	for _, c := range []struct{ module, revision, want string }{
		{"v0.1.0", "", "0.1.0"}, {"v0.1.0", revision, "0.1.0"}, {"(devel)", "", "dev"}, {"(devel)", revision, revision[:12]},
		{"v0.0.0-20260101000000-0123456789ab", revision, revision[:12]},
	} {
		settings := []debug.BuildSetting{{Key: "vcs.revision", Value: c.revision}}
		if got := versionOf(&debug.BuildInfo{Main: debug.Module{Version: c.module}, Settings: settings}); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
