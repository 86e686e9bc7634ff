// Package docs_test runs what the docs tell people to run.
package docs_test

import (
	"bufio"
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A block of a page. What a comment before it says is how it is run:
//
//	<!-- with: FILE -->       the node runs this configuration from here on
//	<!-- cluster -->          two more nodes join it
//	<!-- on: HOST -->         not on the node edge-1 but on this host
//	<!-- needs: PROGRAM -->   only where this is installed
//	<!-- stays: TEXT -->      it is left running once it printed this
//	<!-- run by: TEST -->     another test runs it
//	<!-- not run: REASON -->  no test runs it
type block struct {
	page     string
	line     int
	language string
	text     string
	with, on string
	needs    string
	stays    string
	runBy    string
	notRun   string
	cluster  bool
}

var directive = regexp.MustCompile(`^<!-- (with|on|needs|stays|cluster|run by|not run)(?:: (.*))? -->$`)

// blocks reads a page.
func blocks(t *testing.T, page string) (all []block) {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	var next block
	var inside bool
	for i, line := range strings.Split(string(text), "\n") {
		switch {
		case inside && line == "```":
			all, next, inside = append(all, next), block{}, false
		case inside:
			next.text += line + "\n"
		case strings.HasPrefix(line, "```"):
			next.page, next.line, next.language, inside = page, i+1, line[3:], true
		default:
			m := directive.FindStringSubmatch(line)
			if m == nil {
				continue
			}
			switch m[1] {
			case "with":
				next.with = m[2]
			case "needs":
				next.needs = m[2]
			case "on":
				next.on = m[2]
			case "stays":
				next.stays = m[2]
			case "cluster":
				next.cluster = true
			case "run by":
				next.runBy = m[2]
			case "not run":
				next.notRun = m[2]
			}
		}
	}
	return all
}

// commands are what a block has to run: all of a script, what follows the
// prompts of a dialogue.
func (b block) commands() string {
	switch b.language {
	case "sh":
		return b.text
	case "console":
		var s strings.Builder
		for line := range strings.Lines(b.text) {
			if command, ok := strings.CutPrefix(line, "$ "); ok {
				s.WriteString(command)
			}
		}
		return s.String()
	}
	return ""
}

func pages(t *testing.T) []string {
	t.Helper()
	guides, _ := filepath.Glob("*.md")
	all := append(guides, "../README.md", "../examples/README.md")
	if len(all) < 7 {
		t.Fatalf("found %v", all)
	}
	return all
}

// mayNotRun is how many blocks may be marked as not run.
const mayNotRun = 3

func TestEveryCommandIsMarkedOrRuns(t *testing.T) {
	var marked []string
	for _, page := range pages(t) {
		for _, b := range blocks(t, page) {
			if b.notRun != "" {
				marked = append(marked, fmt.Sprintf("%s:%d: %s", b.page, b.line, b.notRun))
			}
			if b.runBy != "" && b.runBy != "TestAVIPIsAnnouncedWhileTheNodeIsReady" && !strings.HasPrefix(b.runBy, "make e2e SUITE=") {
				t.Errorf("%s:%d: no test %s", b.page, b.line, b.runBy)
			}
			if b.language == "" && strings.Contains(b.text, "\n$ ") {
				t.Errorf("%s:%d: commands in a block that is not called console", b.page, b.line)
			}
		}
	}
	t.Logf("%d blocks are not run here:\n%s", len(marked), strings.Join(marked, "\n"))
	if len(marked) > mayNotRun {
		t.Errorf("%d blocks are not run, at most %d may be", len(marked), mayNotRun)
	}
}

func TestMain(m *testing.M) {
	flag.Set("test.parallel", "6") // the default; the tests mostly wait for processes
	os.Exit(run(m))
}

// built is the directory of lab, which is the backend of the examples.
var built string

func run(m *testing.M) int {
	dir, err := os.MkdirTemp("", "lbd-docs-")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	defer os.RemoveAll(dir)
	built = dir
	return m.Run()
}

// build compiles lab once for all tests.
var build = sync.OnceValue(func() error {
	c := exec.Command("go", "build", "-ldflags=-s", "-o", built+"/", "../test/lab")
	c.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
})

// inWorld runs a script where testdata/world says; it returns what was not well.
func inWorld(t *testing.T, script string) (ok int, failures []string) {
	t.Helper()
	if err := build(); err != nil {
		t.Fatal(err)
	}
	work, err := os.MkdirTemp("", "lbd-docs-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(work)
	repo, _ := filepath.Abs("..")
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	c := exec.CommandContext(ctx, "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--propagation", "private", "bash", "testdata/world")
	c.Env = append(os.Environ(), "LBD="+testenv.Binary(t, "lbd"), "LBCTL="+testenv.Binary(t, "lbctl"), "LAB="+built+"/lab",
		"REPO="+repo, "WORK="+work)
	c.Stdin = strings.NewReader(script)
	out, err := c.CombinedOutput()
	if _, why, ok := bytes.Cut(out, []byte("FAIL world: ")); ok {
		t.Skipf("no world here: %s", why)
	}
	if !bytes.HasSuffix(out, []byte("END\n")) {
		t.Fatalf("the world did not come to its end: %v\n%s", err, out)
	}
	for lines := bufio.NewScanner(bytes.NewReader(out)); lines.Scan(); {
		line := lines.Text()
		if strings.HasPrefix(line, "ok ") {
			ok++
		} else if line != "END" {
			failures = append(failures, line)
		}
	}
	return ok, failures
}

// needs skips a test on a machine that has no world for it.
func needs(t *testing.T, programs ...string) {
	t.Helper()
	if os.Geteuid() != 0 || testing.Short() {
		t.Skip("namespaces and a copy of the root need root")
	}
	testenv.NeedPrograms(t, programs...)
	testenv.NeedPrograms(t, "bash", "chroot", "ethtool", "ip", "mount", "nsenter", "pgrep", "setsid", "sysctl", "unshare")
}

// skipBlock reports a block that needs a missing program as a skipped test.
func skipBlock(t *testing.T, b block, program string) {
	t.Run(fmt.Sprintf("%s:%d", filepath.Base(b.page), b.line), func(t *testing.T) { testenv.NeedPrograms(t, program) })
}

// shortPages are the pages of the short run. Their commands neither link a program nor start a cluster.
var shortPages = []string{"releases.md", "tls.md"}

func TestEveryCommandOfTheDocsRuns(t *testing.T) {
	t.Parallel()
	needs(t, "curl", "openssl", "make")
	for _, page := range pages(t) {
		var s strings.Builder
		want := 0
		for _, b := range blocks(t, page) {
			if b.with != "" {
				fmt.Fprintf(&s, "with %s\n", b.with)
			}
			if b.cluster {
				s.WriteString("cluster\n")
			}
			commands := b.commands()
			if commands == "" || b.notRun != "" || b.runBy != "" {
				continue
			}
			if _, err := exec.LookPath(b.needs); b.needs != "" && err != nil {
				skipBlock(t, b, b.needs)
				continue
			}
			want++
			host, mode := "edge-1", "wait"
			if b.on != "" {
				host = b.on
			}
			if b.stays != "" {
				mode = b.stays
			}
			fmt.Fprintf(&s, "run %s:%d %s %q <<'BLOCK'\n%sBLOCK\n", filepath.Base(page), b.line, host, mode, commands)
		}
		if want == 0 {
			continue
		}
		t.Run(strings.NewReplacer("../", "", "/", "-").Replace(page), func(t *testing.T) {
			t.Parallel()
			if !slices.Contains(shortPages, page) {
				testenv.NeedThorough(t, "the pages "+strings.Join(shortPages, ", "))
			}
			ok, failures := inWorld(t, s.String())
			if ok != want || len(failures) > 0 {
				t.Errorf("%d of %d blocks ran:\n%s", ok, want, strings.Join(failures, "\n"))
			}
		})
	}
}

// routers says what checks a router's configuration, and where Debian has it.
var routers = map[string][]string{
	"bird": {"bird", "-p", "-c"},
	"frr":  {"vtysh", "-C", "-f"},
}

func TestRoutersUnderstandWhatTheDocsTellThem(t *testing.T) {
	found := map[string]bool{}
	for _, page := range pages(t) {
		for _, b := range blocks(t, page) {
			check := routers[b.language]
			if check == nil {
				continue
			}
			found[b.language] = true
			if _, err := exec.LookPath(check[0]); err != nil {
				skipBlock(t, b, check[0])
				continue
			}
			file := filepath.Join(t.TempDir(), "conf")
			if err := os.WriteFile(file, []byte(b.text), 0o644); err != nil {
				t.Fatal(err)
			}
			if out, err := exec.Command(check[0], append(slices.Clone(check[1:]), file)...).CombinedOutput(); err != nil {
				t.Errorf("%s:%d: %v\n%s", b.page, b.line, err, out)
			}
		}
	}
	if len(found) != len(routers) {
		t.Errorf("the docs have configurations for %v only", found)
	}
}
