package secretpath

import (
	"os"
	"testing"
)

func TestResolveFollowsALinkWhoseTargetIsMissing(t *testing.T) {
	dir := Resolve(t.TempDir())
	for link, to := range map[string]string{"/site": "current", "/current": dir + "/data/dist", "/loop": "loop"} {
		if err := os.Symlink(to, dir+link); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]string{"/site/public": "/data/dist/public", "/none/a": "/none/a", "/loop/a": "/loop/a"} {
		if got := Resolve(dir + path); got != dir+want {
			t.Errorf("%s leads to %s, want %s", path, got, dir+want)
		}
	}
}
