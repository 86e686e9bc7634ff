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
