package sharedconfig

import (
	"bytes"
	"crypto/rand"
	"errors"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/etcdtest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// keyed gives a member keys of the cluster, and returns the function that replaces them.
func (m *member) keyed(first byte) (set func(keys ...byte)) {
	var secrets atomic.Pointer[[][]byte]
	m.opts.Secrets = func() [][]byte { return *secrets.Load() }
	set = func(keys ...byte) {
		var all [][]byte
		for _, k := range keys {
			all = append(all, bytes.Repeat([]byte{k}, 32))
		}
		secrets.Store(&all)
	}
	set(first)
	return set
}

// commitFile commits a revision with a random file of a size, and lets the member run it.
func (m *member) commitFile(t *testing.T, size int) (Entry, []byte) {
	t.Helper()
	content := make([]byte, size)
	rand.Read(content)
	set, err := sharedfiles.New(map[string]api.File{"shop.key": {Content: content}})
	if err != nil {
		t.Fatal(err)
	}
	done, err := m.Edit(t.Context(), Request{Adopts: true}, func(a *Attempt) error {
		a.Files = set
		return a.Commit(t.Context(), []byte("text"))
	})
	if err != nil {
		t.Fatal(err)
	}
	m.set(func(l *Local) { *l = Local{Revision: done.Revision, Text: []byte("text"), Files: set} })
	return Entry{Revision: done.Revision, Files: set.ID()}, content
}

func (m *member) expectFile(t *testing.T, when string, e Entry, content []byte, want error) {
	t.Helper()
	set, err := m.Files(t.Context(), e)
	if !errors.Is(err, want) || err == nil && !bytes.Equal(set.Files()["shop.key"].Content, content) {
		t.Errorf("%s: error %v, want %v and the content", when, err, want)
	}
}

func TestOnlyThePresentKeysOfTheClusterOpenTheFilesInTheStore(t *testing.T) {
	t.Parallel()
	s := newSite(t, etcdtest.Start(t), 2)
	writer, reader := s.nodes[0], s.nodes[1]
	writerKeys, readerKeys := writer.keyed(1), reader.keyed(1)
	reader.dead.Store(true) // no edit waits for its report
	earlier, first := writer.commitFile(t, 2*pieceBytes)
	head, second := writer.commitFile(t, 100)
	reader.expectFile(t, "with the same key", earlier, first, nil)
	all, err := s.admin.Get(t.Context(), string(writer.keys), clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	for _, kv := range all.Kvs {
		for _, secret := range [][]byte{first[:32], second[:32], writer.runs().Files.Key()} { // gzip would store them unchanged
			if bytes.Contains(kv.Value, secret) {
				t.Errorf("%s has a secret", kv.Key)
			}
		}
	}

	for _, step := range [][]byte{{1, 2}, {2, 1}, {2}} {
		writerKeys(step...)
		writer.KeysChanged(t.Context())
	}
	reader.expectFile(t, "with a removed key", head, nil, sharedfiles.ErrKey)
	readerKeys(2)
	reader.expectFile(t, "after a rotation", earlier, first, nil)

	writerKeys(3)
	readerKeys(3)
	writer.start()
	s.until("a node that runs the head repairs its key", func() bool { _, err := reader.Files(t.Context(), head); return err == nil })
}

func TestTheStoreKeepsABoundedNumberOfFileSets(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	m := newSite(t, etcdtest.Start(t), 1).nodes[0]
	m.keyed(1)
	oldest, _ := m.commitFile(t, 1)
	kept, content := m.commitFile(t, 1)
	for range keptTexts - 1 {
		m.commitFile(t, 1)
	}
	m.expectFile(t, "the oldest set", oldest, nil, ErrNotKept)
	m.expectFile(t, "the next one", kept, content, nil)
	if left, err := m.client.Get(t.Context(), m.keys.files(oldest.Files), clientv3.WithPrefix()); err != nil || left.Count > 0 {
		t.Errorf("its pieces stay: %v, %v", left, err)
	}
}
