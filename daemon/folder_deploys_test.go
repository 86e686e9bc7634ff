package daemon

import (
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// swapLink returns a script that points a link at a new release, whose name ends with its number.
func swapLink(dir, link, release, below string) string {
	return fmt.Sprintf("mkdir -p %[1]s; cd %[1]s; mkdir -p %[3]s$N%[4]s; cp $B/* %[3]s$N%[4]s; ln -s %[3]s$N new; mv -T new %[2]s",
		dir, link, release, below)
}

func TestDeploysStartNoWorkerAndFailNoRequest(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	mounts := newMounts(t, s)
	// Some containers have no overlayfs, and get a plain mount in its place.
	mounts.do("umask 022; chmod 755 " + s.dir + `; for top in /srv /mnt /media; do mount -t tmpfs none $top; done; cd /srv
mkdir -p l u w overlay shop/shared; echo 'a:{SHA}hvfkN/qlp/zhXR3cuerq6jd2Z7g=' >shop/shared/users
mount -t overlay none -o lowerdir=l,upperdir=u,workdir=w overlay || mount -t tmpfs none overlay`)
	const likeRsync = "mkdir -p $F; cd $B; for f in *; do cp $f $F/.new; mv $F/.new $F/$f; done"
	layouts := []struct {
		folder, script string // the script deploys the build $B, with the number $N, to the folder $F
		hasGap         bool   // the file is missing or incomplete while the script runs
	}{
		{"/srv/blog/current/public", swapLink("/srv/blog", "current", "releases/", "/public"), false},
		{"/srv/shop/current/public", swapLink("/srv/shop", "current", "releases/", "/public"), false},
		{"/srv/link/current", swapLink("/srv/link", "current", "", ""), false},
		{"/mnt/current/public", swapLink("/mnt", "current", "releases/", "/public"), false},
		{"/mnt/docs", swapLink("/mnt", "docs", "docs-1.", ""), false},
		{"/media/site", swapLink("/media", "site", ".worktrees/", "") + "; rm -rf .worktrees/$((N-1))", false},
		{s.dir + "/current", swapLink(s.dir, "current", "releases/", ""), false},
		{"/mnt/map", swapLink("$F", "..data", "..", "") + "; [ -L a ] || ln -s ..data/a .; ln -s ..data/$N .", false},
		{"/srv/rsync", likeRsync, false},
		{"/srv/overlay/www", likeRsync, false},
		{"/srv/volume", "mkdir -p $F; mount --bind $B $F", false},
		{"/srv/cp", "mkdir -p $F; cp $B/* $F", true},
		{"/srv/rebuild/dist", "rm -rf $F; mkdir -p $F; cp $B/* $F", true},
		{"/mnt/dist", "rm -rf $F; cp -r $B $F", true},
	}
	// Each build changes the file a, and adds one with its number, which cannot come from a worker's memory.
	deploy := func(n int) {
		mounts.do(fmt.Sprintf(`N=%d; B=/srv/build$N; mkdir $B; printf "backend $N" | tee $B/a >$B/$N`, n))
		for _, l := range layouts {
			mounts.do("(set -e; F=" + l.folder + "; " + l.script + ")")
		}
	}
	routes := "  - { match: { path: /admin }, filters: [basic_auth: { file: /srv/shop/shared/users }], pool: app }"
	for i, l := range layouts {
		routes += fmt.Sprintf("\n  - { match: { path: /%d/ }, files: %s }", i, l.folder)
	}
	deploy(0)
	s.configure(routes)
	s.start()
	workers := s.pids()
	for i, l := range layouts {
		if load := s.loadAt(fmt.Sprint(i, "/a")); l.hasGap {
			defer load.end()
		} else {
			defer load.endUnfailed(t)
		}
	}
	get := func(layout int, name any) string {
		return text(http.DefaultClient, fmt.Sprint(s.url(), layout, "/", name))
	}
	for n := 1; n <= 20; n++ {
		deploy(n)
		for i, l := range layouts {
			if got := get(i, n); got != fmt.Sprint("backend ", n) {
				t.Fatalf("%s after deploy %d: %q\n%s", l.folder, n, got, s.out)
			}
		}
	}
	for i, l := range layouts {
		s.until(l.folder+" has the last version", func() bool { return get(i, "a") == "backend 20" })
	}
	if !slices.Equal(s.pids(), workers) {
		t.Errorf("deploys have replaced the workers %v by %v", workers, s.pids())
	}
}
