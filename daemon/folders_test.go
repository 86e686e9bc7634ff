package daemon

import (
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/folders"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// publicDir returns a directory that workers can read, and a function that runs a script in it.
func publicDir(t *testing.T) (string, func(script string)) {
	dir, err := os.MkdirTemp("", "www")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir, func(script string) {
		t.Helper()
		cmd := exec.Command("sh", "-ec", "umask 022; chmod 755 .; "+script)
		cmd.Dir = dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", script, err, out)
		}
	}
}

func TestFoldersFollowReloadsUpgradesAndDeploys(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	dir, sh := publicDir(t)
	sh(`for r in app/1 app/2 far/3; do mkdir -p $r/public; printf "backend $r" >$r/public/a.txt; done; ln -s 1 app/current`)
	get := func() string { return text(http.DefaultClient, s.url()+"static/a.txt") }
	expect := func(want string) {
		t.Helper()
		if got := get(); got != want {
			t.Fatalf("got %q, want %q\n%s", got, want, s.out)
		}
	}
	c := s.start()
	load := s.loadAt("static/a.txt")
	s.configure("  - { match: { path: /static }, files: " + dir + "/app/current/public }")
	if code, text := s.reload(); code != 0 {
		t.Fatalf("exit %d, %s", code, text)
	}
	expect("backend app/1")
	sh("ln -s 2 app/next; mv -T app/next app/current")
	s.until("the deploy shows", func() bool { return get() == "backend app/2" })
	s.until("the old workers have ended", func() bool { return len(s.workers()) == 2 })
	s.upgradeWorkers(c.Process)
	s.until("the old workers have ended", func() bool { return len(s.workers()) == 2 })
	workers := s.pids()
	s.killSupervisors()
	s.start()
	if !slices.Equal(s.pids(), workers) {
		t.Errorf("a new supervisor has replaced the workers %v by %v", workers, s.pids())
	}
	load.endUnfailed(t)

	sh("ln -sfn / app/current")
	s.until("the route fails", func() bool { return strings.Contains(get(), "folder_error") })
	s.configure("  - { match: { path: [/static, /other] }, files: " + dir + "/app/current/public }")
	if code, text := s.reload(); code != 0 {
		t.Fatalf("a bad link prevents a reload: exit %d, %s", code, text)
	}
	sh("ln -sfn ../far/3 app/current")
	s.until("the other place is served", func() bool { return get() == "backend far/3" })
	if !slices.Equal(s.pids(), workers) {
		t.Errorf("a deploy has replaced the workers %v by %v", workers, s.pids())
	}
	if out := text(s.admin(), "http://lbd/v1/status"); !strings.Contains(out, "files "+dir) {
		t.Errorf("the status is %s", out)
	}
}

func TestFoldersThatAreUnreadableOrSecretFailOnlyTheirRoute(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	dir, sh := publicDir(t)
	sh("mkdir -m 0 closed; touch file; ln -s " + s.dir + "/data link")
	s.start()
	for root, want := range map[string]string{
		dir + "/missing": "create it", dir + "/closed": "chmod", dir + "/file": "not a directory", dir + "/link": "would expose",
		s.dir: "would expose", s.dir + "/data/below": "would expose", "/": "would expose", "/proc/self": "would expose",
	} {
		s.configure("  - { match: { path: /static }, files: " + root + " }")
		if code, text := s.lbd("validate"); code != exitConfig || !strings.Contains(text, want) {
			t.Errorf("validate %s: exit %d, %s", root, code, text)
		}
		if code, text := s.reload(); code != 0 {
			t.Errorf("reload %s: exit %d, %s", root, code, text)
		}
		if got := text(http.DefaultClient, s.url()+"static/lbd.yaml"); !strings.Contains(got, "folder_error") {
			t.Errorf("%s serves %q", root, got)
		}
	}
}

func TestWorkersMayReadTheTopLevelDirectoriesOfTheirFolders(t *testing.T) {
	dir, sh := publicDir(t)
	sh("ln -s /usr/share /etc /root /run /proc /sys /dev .; ln -s / all")
	own := "/" + strings.Split(dir, "/")[1]
	for routes, want := range map[string][]string{
		"respond: { status: 200 }": nil, "files: /, files: /proc/self, files: /sys/fs, files: /dev/shm, files: /absent/www": nil,
		"files: /var/absent/www": {"/var"}, "files: /etc/lbd/public": {"/etc"}, "files: ./share": {own, "/usr"},
		"files: { folder: /var/absent, links: /usr/share }":                                    {"/usr", "/var"},
		"files: etc, files: root, files: run, files: proc, files: sys, files: dev, files: all": {own},
	} {
		c, err := thisProgram.parseAdopted(filepath.Join(dir, "lbd.yaml"), []byte(`{ listeners: { web: { bind: ":80" } }, routes: [`+routes+"] }"))
		if err != nil {
			t.Fatal(err)
		}
		slices.Sort(want)
		if got := folders.NewPolicy(c).Grant(nil).Trees; !slices.Equal(got, slices.Compact(want)) {
			t.Errorf("%s: got %v, want %v", routes, got, want)
		}
	}
}
