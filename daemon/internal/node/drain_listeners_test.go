package node

import (
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cirque-lb/lb/internal/api"
)

// A change holds the lock of the real supervisor and then takes Node.sockets. A call of CloseListener in between would take
// the two in the opposite order, and stop all steering.
func TestADrainedListenerClosesOnlyAfterAChangeInProgress(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		l := &lab{t: t, dir: dir, file: filepath.Join(dir, "lbd.yaml"), diary: &diary{}}
		l.finder = &fakeDiscovery{diary: l.diary}
		defer l.halt()
		do := func(line string) string { return l.run(command{words: strings.Fields(line)}) }
		const file = `
node: { name: edge-1, address: 10.0.0.11, data_dir: DIR/data, run_dir: DIR/run }
drain: { timeout: 10s }
listeners: { web: { bind: "192.0.2.10:80" } }
routes: [respond: { status: 200 }]
`
		l.command("file", nil, file)
		do("start-alone")
		do("connections 3")
		do("drain-listener web")

		building := make(chan struct{})
		l.workers.mu.Lock()
		l.workers.block = building
		l.workers.mu.Unlock()
		l.command("file", nil, strings.ReplaceAll(file, "200", "404"))
		go l.node.Config().Reload(t.Context(), api.ChangeOptions{})
		during := do("wait 15s")
		close(building)
		after := do("wait 1s")
		if strings.Contains(during, "close web") || !strings.Contains(after, "close web") {
			t.Errorf("during the change:\n%s\nafter it:\n%s", during, after)
		}
	})
}
