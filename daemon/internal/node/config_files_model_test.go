package node

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The model has three rules. The block list in force is the last good one that a command has sent. An apply does not change
// what a put wrote. A rollback swaps the last two texts.
func TestFilesAreInForceOrTheCommandFails(t *testing.T) {
	t.Parallel()
	objects := func(version int) string {
		return fmt.Sprintf("listeners: { web: { bind: \":80\" } }\nroutes: [{ name: v%d, match: { client: { file: a.lst } }, respond: { status: 403 } }]\n", version)
	}
	contents := []string{"10.0.0.1", "10.0.0.2", "10.0.0.3", "<html>", ""}
	dir, seed := t.TempDir(), testenv.Seed()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{t: t, dir: dir, file: filepath.Join(dir, "lbd.yaml"), diary: &diary{}}
		l.finder = &fakeDiscovery{diary: l.diary}
		defer l.halt()
		run := func(line, body string) (ok bool) {
			return !strings.HasPrefix(l.run(command{strings.Fields(line), body}), "error")
		}
		list, text, previous := contents[0], 1, 0
		if !run("write a.lst", list) || !run("file", "node: { data_dir: DIR/data }\n"+objects(0)) || !run("start", "") ||
			!run("adopt", "") || !run("apply", objects(1)) {
			t.Fatal("the node does not start")
		}
		byPut := false
		random := rand.New(rand.NewPCG(seed, 0))
		for step := range testenv.Amount(300, 60) {
			onDisk := contents[random.IntN(len(contents))]
			run("write a.lst", onDisk)
			line := []string{"put files=a.lst", "apply files=a.lst", "apply", "rollback", "start"}[random.IntN(5)]
			if line == "start" {
				l.halt()
			}
			sends := strings.Contains(line, "files")
			ok := run(line, objects(step+2))
			isPut := strings.HasPrefix(line, "put")
			conflicts := byPut && !isPut && onDisk != list
			if ok != (!sends || strings.HasPrefix(onDisk, "10.") && !conflicts) {
				t.Fatalf("seed %d, step %d: %s with %q succeeds: %v", seed, step, line, onDisk, ok)
			}
			if ok && sends && onDisk != list {
				list, byPut = onDisk, isPut
			}
			if ok && strings.HasPrefix(line, "apply") {
				text, previous = step+2, text
			} else if line == "rollback" {
				text, previous = previous, text
			}
			s := l.node.Snapshot()
			if got, want := s.Config.Routes[0].Name+" "+string(s.Files()["a.lst"]), fmt.Sprint("v", text, " ", list); got != want {
				t.Fatalf("seed %d, step %d: after %s, the node serves %s instead of %s", seed, step, line, got, want)
			}
		}
	})
}
