package supervisor

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	sv := new(Supervisor)
	u := &Update{
		Generation: 7, File: "lbd.yaml", Document: []byte("text"), Files: map[string][]byte{"a.pem": []byte("a"), "b.pem": []byte("b")},
	}
	if err := u.pack(nil); err != nil {
		t.Fatal(err)
	}
	golden.Check(t,
		golden.JSON[workerRecord]("run-worker.json"),
		golden.JSON[drainFile]("run-"+filepath.Base(sv.drainsPath())),
		golden.JSON[totals]("run-"+filepath.Base(sv.totalsPath())),
		golden.JSON[stats.Crash]("run-crash.json"),
		golden.Stable("names.json", []string{recordPath("worker.sock"), configsFile, crashFiles, ticketFile}),
		golden.Stable("config-digest.json", u.digest),
		golden.Stable("ticket-keys.json", ticketKeys([][]byte{[]byte("secret")}, time.Unix(1_800_000_000, 0))),
	)
}
