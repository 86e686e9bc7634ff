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
		dir + "/missing": "create it", dir + "/closed": "to that group", dir + "/file": "not a directory", dir + "/link": "would expose",
		s.dir: "would expose", s.dir + "/data/below": "would expose", "/": "would expose", "/proc/self": "would expose",
	} {
		s.configure("  - { match: { path: /static }, files: " + root + " }")
		if code, text := s.lbd("validate"); code != exitConfig || !strings.Contains(text, want) {
			t.Errorf("validate %s: exit %d, %s", root, code, text)
		}
		if code, text := s.reload(); code != 0 || !strings.Contains(text, want) {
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
		c, err := thisProgram.parseAdopted(filepath.Join(dir, "lbd.yaml"),
			[]byte(`{ listeners: { web: { bind: ":80" } }, routes: [`+routes+"] }"))
		if err != nil {
			t.Fatal(err)
		}
		slices.Sort(want)
		if got := folders.NewPolicy(c).Grant(nil).Trees; !slices.Equal(got, slices.Compact(want)) {
			t.Errorf("%s: got %v, want %v", routes, got, want)
		}
	}
}

func TestTheStatusNamesABadFolderOrDiskForAsLongAsItIsBad(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	dir, sh := publicDir(t)
	sh("mkdir public")
	s.configure("  - { files: " + dir + "/public, pool: app }")
	s.start()
	sh("rmdir public")
	s.until("the status names the folder", func() bool { return s.hasProblem("cannot read the folder " + dir) })
	sh("mkdir public")
	s.until("the status is clean", func() bool { return !s.hasProblem(dir) })

	disk := dir + "/nvme/cache"
	s.replaceInFile("routes:", "cache: { memory: 64MiB, disk: [{ file: "+disk+", size: 256MiB }] }\nroutes:")
	if code, text := s.reload(); code != 0 || !strings.Contains(text, disk) {
		t.Errorf("the reload does not name the disk: exit %d, %s", code, text)
	}
	s.ctl(0, "upgrade", "--wait")
	s.killSupervisors()
	s.start()
	s.until("the next supervisor names the disk", func() bool { return s.hasProblem(disk) })
	sh("mkdir nvme")
	s.ctl(0, "upgrade", "--wait")
	s.until("the disk is in use", func() bool { return !s.hasProblem(disk) })
}

func TestAReloadNamesAFolderThatWasMountedAfterTheStart(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	mounts := newMounts(t, s)
	s.configure("  - files: /mnt/www")
	s.start()
	mounts.do("umask 022; mount -t tmpfs none /mnt; mkdir /mnt/www; printf page >/mnt/www/a")
	works := func() bool { return text(http.DefaultClient, s.url()+"a") == "page" }
	// Without Landlock the folder works, and nothing is to be named.
	if _, out := s.reload(); strings.Contains(out, "the present /mnt; run `lbctl upgrade`") == works() {
		t.Errorf("the folder works: %t; the reload says %s", works(), out)
	}
	s.ctl(0, "upgrade", "--wait")
	s.until("the folder works", works)
}

func TestAReadableSecretIsNotedAndNeverServed(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.Need(t, testenv.OtherUsers)
	t.Parallel()
	s := newSite(t)
	dir, sh := publicDir(t)
	sh(`mkdir 1 shared sites; mkdir -m 700 closed; ln -s 1 current; echo 'pools: { b: { backends: ["127.0.0.1:1"] } }' >sites/a
echo 'a:{SHA}hvfkN/qlp/zhXR3cuerq6jd2Z7g=' >shared/a; ln -s ../shared/a closed/users`)
	s.configure("  - { match: { path: /admin }, filters: [basic_auth: { file: " + dir + "/closed/users }], pool: app }\n" +
		"  - files: " + dir + "/current")
	s.replaceInFile("routes:", "include: ["+dir+"/sites/a]\nroutes:")
	s.start()
	for _, place := range []string{"shared", "sites"} {
		sh("ln -sfn " + place + " current")
		if got := text(http.DefaultClient, s.url()+"a"); !strings.Contains(got, "folder_error") {
			t.Errorf("%s serves %q", place, got)
		}
	}
	note := "can read " + dir + "/shared/a"
	for mode, want := range map[string]bool{"644": true, "640": false} {
		sh("ln -sfn 1 current; chmod " + mode + " shared/a")
		if code, out := s.lbd("validate"); code != 0 || strings.Contains(out, note) != want {
			t.Errorf("validate with mode %s: exit %d, %s", mode, code, out)
		}
		s.until("the status follows mode "+mode, func() bool {
			return strings.Contains(text(s.admin(), "http://lbd/v1/status"), note) == want
		})
	}
}

func TestExplainNamesAFileThatTheFolderWithholds(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	s.configure("  - { match: { path: =/index.html }, pool: app }\n  - files: ./public")
	s.start()
	if out := s.ctl(0, "explain", s.url()); !strings.Contains(out, "/index.html, it is withheld with 403") {
		t.Error(out)
	}
}
