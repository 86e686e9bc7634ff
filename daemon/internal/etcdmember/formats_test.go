package etcdmember

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/internal/gossip/gossiptest"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	c := golden.Must(newCredentials(identity{ID: 1, Recoveries: 2, Incarnation: 3}, [][]byte{[]byte("secret")}))
	golden.Check(t,
		gossiptest.Format(topic),
		golden.JSON[saved]("data-"+savedFile),
		golden.JSON[roster]("roster.json"),
		golden.Stable("names.json", map[string]any{"roster": rosterKey, "peer port": peerOffset, "store": c.name,
			"public key": golden.Must(tls.X509KeyPair(c.own, c.own)).Leaf.PublicKey}),
		golden.Format{Name: "backup.gz", Write: writeGoldenBackup, Read: readGoldenBackup},
	)
}

func writeGoldenBackup(t *testing.T) []byte {
	c := golden.Must(clientv3.NewFromURL(etcdtest.Start(t)))
	defer c.Close()
	golden.Must(c.Put(t.Context(), "/key", "value"))
	path := filepath.Join(t.TempDir(), "backup.gz")
	if err := writeBackup(t.Context(), c, path); err != nil {
		t.Fatal(err)
	}
	return golden.Must(os.ReadFile(path))
}

func readGoldenBackup(t *testing.T, text []byte) {
	path := filepath.Join(t.TempDir(), "backup.gz")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
	all, err := readBackup(path)
	if err != nil || !slices.ContainsFunc(all, func(e entry) bool { return string(e.Key) == "/key" && string(e.Value) == "value" }) {
		t.Errorf("got %q, %v", all, err)
	}
}
