package repo

import (
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/golden"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var (
	// storedFormat matches the golden files of what users keep, unless messageFormat matches too.
	storedFormat = regexp.MustCompile(`/(data-[^/]*|[^/]*backup[^/]*|full\.yaml|(derived-keys|config-keys|sticky-cookie|owners)\.json)$|` +
		`^daemon/internal/(acme|ban|canary|datadir|etcdmember|override|sharedconfig)/`)
	messageFormat = regexp.MustCompile(`/(topic|call|reply)-[^/]*$`)
	// The cache may give up a format at any time, because it only becomes empty.
	cacheFormat = regexp.MustCompile(`^internal/l7/cache(store)?/`)
)

func TestReleasedGoldenFilesNeverChange(t *testing.T) {
	t.Parallel()
	testenv.NeedPrograms(t, "git")
	if out, _ := exec.Command("git", "rev-parse", "--is-shallow-repository").Output(); string(out) != "false\n" {
		t.Skip("needs the history of the repository")
	}
	releases := submatches(t, "test/upgrade/releases", `(\w+)`)
	for _, problem := range goldenChanges(t, ".", releases) {
		t.Error(problem + "; see docs/internals/formats.md")
	}
	if changed := git(t, ".", "diff", "--name-only", releases[0], "--", "cmd/lbctl/testdata/edge.backup"); changed != "" {
		t.Errorf("the encrypted backup of the first release has changed: %s", changed)
	}
	for _, release := range releases {
		if _, err := os.Stat(path.Join("daemon/internal/datadir", golden.Dir, release)); err != nil {
			t.Errorf("the release %s has no golden files: %v", release, err)
		}
	}
}

// goldenChanges compares each golden file of the releases with the content that it had when it was first committed.
func goldenChanges(t *testing.T, dir string, releases []string) (problems []string) {
	var patterns []string
	for _, release := range releases {
		patterns = append(patterns, path.Join("*"+golden.Dir, release, "*"))
	}
	first := map[string]string{} // the blob of each file; the log ends with the oldest commit
	log := []string{"log", "--format=", "--raw", "--no-abbrev", "--no-renames", "--diff-filter=A", "--"}
	for line := range strings.Lines(git(t, dir, append(log, patterns...)...)) {
		if fields := strings.Fields(line); len(fields) == 6 {
			first[fields[5]] = fields[3]
		}
	}
	var present []string
	for file := range first {
		isStored := storedFormat.MatchString(file) && !messageFormat.MatchString(file)
		isLast := path.Base(path.Dir(file)) == releases[len(releases)-1]
		if _, err := os.Stat(filepath.Join(dir, file)); err == nil {
			present = append(present, file)
		} else if isStored || isLast && !cacheFormat.MatchString(file) {
			problems = append(problems, file+" was deleted")
		}
	}
	for i, blob := range strings.Fields(git(t, dir, append([]string{"hash-object", "--"}, present...)...)) {
		if blob != first[present[i]] {
			problems = append(problems, present[i]+" was rewritten")
		}
	}
	for file := range strings.FieldsSeq(git(t, dir, "ls-files", "*"+golden.Dir+"/*")) {
		if set := path.Base(path.Dir(file)); set != golden.Next && !slices.Contains(releases, set) {
			problems = append(problems, file+" belongs to no release")
		}
	}
	slices.Sort(problems)
	return problems
}

func git(t *testing.T, dir string, args ...string) string {
	t.Helper()
	c := exec.Command("git", args...)
	c.Dir = dir
	out, err := c.Output()
	if err != nil {
		t.Fatalf("git %s: %v", args[0], err)
	}
	return string(out)
}

func TestOnlyOutdatedMessagesAndTheCacheMayLoseTheirGoldenFiles(t *testing.T) {
	t.Parallel()
	testenv.NeedPrograms(t, "git")
	c := exec.Command("sh", "-ec", `git init -q; git config user.name test; git config user.email test@example.org
		a=a/testdata/formats cache=internal/l7/cache/testdata/formats
		mkdir -p $a/old $a/last $a/next $a/other $cache/last
		touch $a/old/data-x $a/old/topic-x $a/last/data-x $a/last/topic-x $a/next/data-y $a/other/data-x $cache/last/rules
		git add .; git commit -qm first
		echo 1 | tee $a/last/data-x >$a/next/data-y
		git rm -q $a/old/* $a/last/topic-x $cache/last/rules; git commit -qam second`)
	c.Dir, c.Env = t.TempDir(), append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null")
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	got := strings.ReplaceAll(strings.Join(goldenChanges(t, c.Dir, []string{"old", "last"}), "; "), "a/testdata/formats/", "")
	const want = "last/data-x was rewritten; last/topic-x was deleted; old/data-x was deleted; other/data-x belongs to no release"
	if got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}
