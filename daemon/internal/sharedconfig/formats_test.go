package sharedconfig

import (
	"encoding/json"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	k := New(Options{Cluster: "edge"}).keys
	golden.Check(t,
		golden.JSON[headValue]("head.json"),
		golden.JSON[receipt]("request.json"),
		golden.JSON[LockedError]("lock.json"),
		golden.JSON[Report]("node.json"),
		golden.Stable("keys.json", map[string]string{"lock": k.lock(), "node": k.node("edge-1"), "queue": k.queue()}),
		golden.Format{Name: "store.json", Write: writeStore, Read: readStore},
		golden.JSON[registeredValue]("registered.json"),
		golden.Format{Name: "store-registered.json", Write: writeRegistered, Read: readRegistered},
	)
}

var goldenFiles = map[string]api.File{"shop.key": {Content: []byte("key")}}

// editOnce makes the edit that the golden store has.
func editOnce(t *testing.T, m *member, text string) Result {
	return golden.Must(m.Edit(t.Context(), Request{ID: "request", Command: "apply", By: "ann", Adopts: true}, func(a *Attempt) error {
		a.Files = golden.Must(sharedfiles.New(goldenFiles))
		return a.Commit(t.Context(), []byte(text))
	}))
}

// writeStore returns the keys of a cluster after one edit, without their prefix.
func writeStore(t *testing.T) []byte {
	m := newSite(t, etcdtest.Start(t), 1).nodes[0]
	m.keyed(1)
	editOnce(t, m, "pools: {}")
	return m.dump(t)
}

func writeRegistered(t *testing.T) []byte {
	m := newSite(t, etcdtest.Start(t), 1).nodes[0]
	m.mustAdd("word")
	golden.Must(m.register("request", "10.0.0.1:80", 3))
	return m.dump(t)
}

func (m *member) dump(t *testing.T) []byte {
	values := map[string][]byte{}
	for _, kv := range golden.Must(m.client.Get(t.Context(), string(m.keys), clientv3.WithPrefix())).Kvs {
		if kv.Lease == 0 {
			values[string(kv.Key[len(m.keys):])] = kv.Value
		}
	}
	return golden.Must(json.MarshalIndent(values, "", " "))
}

// restored returns a node whose store has the keys of a dump.
func restored(t *testing.T, text []byte) *member {
	m := newSite(t, etcdtest.Start(t), 1).nodes[0]
	m.keyed(1)
	var values map[string][]byte
	if err := json.Unmarshal(text, &values); err != nil {
		t.Fatal(err)
	}
	for key, value := range values {
		golden.Must(m.client.Put(t.Context(), string(m.keys)+key, string(value)))
	}
	return m
}

func readRegistered(t *testing.T, text []byte) {
	m := restored(t, text)
	list := golden.Must(m.Head(t.Context())).Registered
	if len(list.Backends) != 1 || list.Backends[0].ID.String() != "app/10.0.0.1:80" || list.Backends[0].Weight != 3 {
		t.Errorf("the list is %+v", list)
	}
	if again := golden.Must(m.register("request", "10.0.0.1:80", 3)); again.Registered != list.Version {
		t.Errorf("a repeated request made version %v after %v", again.Registered, list.Version)
	}
}

func readStore(t *testing.T, text []byte) {
	m := restored(t, text)
	head := golden.Must(m.Head(t.Context()))
	if history := golden.Must(m.History(t.Context())); string(head.Text) != "pools: {}" || len(history) != 1 || history[0].By != "ann" {
		t.Errorf("the text is %q, the history %+v", head.Text, history)
	}
	m.expectFile(t, "the files", head.Entry, goldenFiles["shop.key"].Content, nil)
	if again := editOnce(t, m, "other"); again.Revision != head.Revision {
		t.Errorf("a repeated request made revision %v after %v", again.Revision, head.Revision)
	}
}
