// Package docs_test keeps the documentation true. It runs the commands of each page on the hosts of testdata/world,
// and compares their output with the page. To record the output after a change, run as root:
//
//	UPDATE=1 LBD_TEST_THOROUGH=1 go test ./docs -run TestEveryCommandOfTheDocsRuns/guides-cache
package docs_test

import (
	"bufio"
	"bytes"
	"cmp"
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

// A block is a fenced part of a page. The commands of an sh block must succeed, and those of a console
// block must also print what the page shows. Comments before a block control how it runs:
//
//	<!-- config -->           the node runs this block as its configuration from here on
//	<!-- file: PATH -->       the block is the content of this file
//	<!-- before: COMMAND -->  prepares what the page describes in prose
//	<!-- until: COMMAND -->   the block runs, once, as soon as this command succeeds
//	<!-- exit: STATUS -->     the exit status of its last command, if not 0
//	<!-- varies: REGEXP -->   output that differs between runs, beside times and IDs
//	<!-- omit: REGEXP -->     lines of output that the page does not show
//	<!-- all on: HOST -->     the host of this block and the later ones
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
	config   bool
	file     string
	before   string
	until    string
	exit     string
	varies   string
	omit     string
}

var directive = regexp.MustCompile(`^<!-- ([a-z]+(?: [a-z]+)?)(?:: (.*))? -->$`)

// blocks reads a page.
func blocks(t *testing.T, page string) (all []block) {
	t.Helper()
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	var next block
	var inside bool
	host := "edge-1"
	for i, line := range strings.Split(string(text), "\n") {
		switch {
		case inside && line == "```":
			all, next, inside = append(all, next), block{}, false
		case inside:
			next.text += line + "\n"
		case strings.HasPrefix(line, "```"):
			next.page, next.line, next.language, inside = page, i+1, line[3:], true
			next.on = cmp.Or(next.on, host)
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
			case "config":
				next.config = true
			case "all on":
				host = m[2]
			case "file":
				next.file = m[2]
			case "before":
				next.before = m[2]
			case "until":
				next.until = m[2]
			case "exit":
				next.exit = m[2]
			case "varies":
				next.varies = m[2]
			case "omit":
				next.omit = m[2]
			case "checked by": // marks a table
			default:
				t.Fatalf("%s:%d: unknown directive %q", page, i+1, m[1])
			}
		}
	}
	return all
}

// commands are what a block has to run: all of a script, what follows the
// prompts of a dialogue. The latter also print their prompt, so that the output has the form of the block.
func (b block) commands() string {
	switch b.language {
	case "sh":
		return b.text
	case "console":
		var s strings.Builder
		for line := range strings.Lines(b.text) {
			if command, ok := strings.CutPrefix(line, "$ "); ok {
				fmt.Fprintf(&s, "printf %%s %s\n%s", quote(line), command)
			}
		}
		return s.String()
	}
	return ""
}

// quote makes text one word for the shell.
func quote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

func (b block) place() string { return fmt.Sprintf("%s:%d", b.page, b.line) }

// script translates a page for testdata/world, and returns the blocks that the script runs.
func script(t *testing.T, page string) (text string, running []block) {
	var s strings.Builder
	for _, b := range blocks(t, page) {
		if _, err := exec.LookPath(b.needs); b.needs != "" && err != nil {
			skipBlock(t, b, b.needs)
			continue
		}
		if b.before != "" {
			fmt.Fprintf(&s, "before %s %s %s\n", b.place(), b.on, quote(b.before))
		}
		switch {
		case b.file != "":
			fmt.Fprintf(&s, "printf %%s %s | shell %s %s\n", quote(b.text), b.on, quote("cat >"+b.file))
		case b.config:
			fmt.Fprintf(&s, "printf %%s %s >$root/page.yaml; with /page.yaml\n", quote(b.text))
		case b.with != "":
			fmt.Fprintf(&s, "with %s\n", b.with)
		}
		if b.cluster {
			s.WriteString("cluster\n")
		}
		if b.commands() == "" || b.notRun != "" || b.runBy != "" {
			continue
		}
		if b.until != "" {
			fmt.Fprintf(&s, "await %s %s %s\n", b.place(), b.on, quote(b.until))
		}
		fmt.Fprintf(&s, "run %s %s %s %s <<'BLOCK'\n%sBLOCK\n",
			b.place(), b.on, quote(cmp.Or(b.stays, "wait")), cmp.Or(b.exit, "0"), b.commands())
		running = append(running, b)
	}
	return s.String(), running
}

func pages(t *testing.T) []string {
	t.Helper()
	all := []string{"../README.md", "../examples/README.md"}
	for _, dir := range []string{".", "tutorials", "concepts", "guides", "reference"} {
		found, _ := filepath.Glob(filepath.Join(dir, "*.md"))
		all = append(all, found...)
	}
	// The examples of the generated manuals are synopses; the tests of the programs check them.
	all = slices.DeleteFunc(all, func(page string) bool { return page == "reference/lbd.md" || page == "reference/lbctl.md" })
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

// inWorld runs a script in testdata/world. It returns the number of steps that passed, and all other lines.
func inWorld(t *testing.T, script string) (ok int, failures []string) {
	t.Helper()
	passed, failures := runWorld(t, script)
	return len(passed), failures
}

// runWorld is inWorld with the rest of each line that begins with "ok".
func runWorld(t *testing.T, script string) (passed, failures []string) {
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
	c := exec.CommandContext(ctx, "unshare", "--mount", "--net", "--uts", "--pid", "--fork", "--kill-child",
		"--mount-proc", "--propagation", "private", "bash", "testdata/world")
	c.Env = append(os.Environ(), "LBD="+testenv.Binary(t, "lbd"), "LBCTL="+testenv.Binary(t, "lbctl"), "LAB="+built+"/lab",
		"REPO="+repo, "WORK="+work)
	if strings.Contains(script, "\ncluster\n") && strings.Contains(script, "config adopt") {
		c.Env = append(c.Env, "STORE="+testenv.Binary(t, "lbd-store"))
	}
	c.Stdin = strings.NewReader("echo edge-1 >/proc/sys/kernel/hostname\n" + script)
	out, err := c.CombinedOutput()
	if _, why, ok := bytes.Cut(out, []byte("FAIL world: ")); ok {
		t.Skipf("no world here: %s", why)
	}
	if !bytes.HasSuffix(out, []byte("END\n")) {
		t.Fatalf("the world did not come to its end: %v\n%s", err, out)
	}
	for lines := bufio.NewScanner(bytes.NewReader(out)); lines.Scan(); {
		line := lines.Text()
		if rest, ok := strings.CutPrefix(line, "ok "); ok {
			passed = append(passed, rest)
		} else if line != "END" {
			failures = append(failures, line)
		}
	}
	return passed, failures
}

// needs skips a test on a machine that has no world for it.
func needs(t *testing.T, programs ...string) {
	t.Helper()
	testenv.Need(t, testenv.Network|testenv.BPF)
	testenv.NeedPrograms(t, programs...)
	testenv.NeedPrograms(t, "bash", "chroot", "ethtool", "ip", "mount", "nsenter", "pgrep", "setsid", "sysctl", "unshare")
}

// skipBlock reports a block that needs a missing program as a skipped test.
func skipBlock(t *testing.T, b block, program string) {
	t.Run(fmt.Sprintf("%s:%d", filepath.Base(b.page), b.line), func(t *testing.T) { testenv.NeedPrograms(t, program) })
}

// shortPages are the pages of the short run. Their commands neither link a program nor start a cluster.
var shortPages = []string{"guides/releases.md", "guides/tls.md"}

func TestEveryCommandOfTheDocsRuns(t *testing.T) {
	t.Parallel()
	needs(t, "curl", "openssl", "make")
	for _, page := range pages(t) {
		text, running := script(t, page)
		if len(running) == 0 {
			continue
		}
		t.Run(strings.NewReplacer("../", "", "/", "-").Replace(page), func(t *testing.T) {
			t.Parallel()
			if !slices.Contains(shortPages, page) {
				testenv.NeedThorough(t, "the pages "+strings.Join(shortPages, ", "))
			}
			if strings.Contains(text, "python3") {
				testenv.NeedPrograms(t, "python3")
			}
			passed, failures := runWorld(t, text)
			if len(passed) != len(running) || len(failures) > 0 {
				t.Fatalf("%d of %d blocks ran:\n%s", len(passed), len(running), strings.Join(failures, "\n"))
			}
			checkOutput(t, running, passed)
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
