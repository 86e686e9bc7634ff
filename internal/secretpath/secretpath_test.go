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

func TestASetNamesTheSecretThatHangsAndVisitsNoMore(t *testing.T) {
	dir := Resolve(t.TempDir())
	plant := func(name string, v *visit) string {
		visits.Store(dir+name, v)
		t.Cleanup(func() { visits.Delete(dir + name) })
		return dir + name
	}
	done := make(chan struct{})
	close(done)
	s := New([]string{plant("/nfs/a/key", &visit{}), plant("/nfs/b/key", &visit{done: done, target: "/unvisited/key"})})
	if s.Hanging != dir+"/nfs/a/key" {
		t.Errorf("Hanging is %q", s.Hanging)
	}
	if s.ExposedBy(dir+"/nfs/b") == "" {
		t.Error("a secret is missing even by its own name")
	}
	if s.ExposedBy("/unvisited") != "" {
		t.Error("every path on the hanging mount got a thread")
	}
}
