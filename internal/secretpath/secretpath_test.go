package secretpath

import (
	"fmt"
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

func TestAHangingMountIsLeftForLastAndThenGivenUp(t *testing.T) {
	dir := Resolve(t.TempDir())
	plant := func(name string, v *visit) string {
		visits.Store(dir+name, v)
		t.Cleanup(func() { visits.Delete(dir + name) })
		return dir + name
	}
	var names []string
	for i := range 2 * maxHanging {
		names = append(names, plant(fmt.Sprintf("/nfs/%d/key", i), &visit{}))
	}
	done := make(chan struct{})
	close(done)
	s := New(append(names,
		plant("/nfs/0/last", &visit{done: done, target: "/unvisited/key"}),
		plant("/current/users", &visit{done: done, target: "/release/users"})))
	if s.ExposedBy("/release") == "" {
		t.Error("the link on a healthy disk was not followed")
	}
	if s.ExposedBy("/unvisited") != "" {
		t.Error("every path on the hanging mount got a thread")
	}
}
