package node

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

func TestOnlyChangedFilesAreReadAndBrokenOnesStayReported(t *testing.T) {
	t.Parallel()
	dir, lc := t.TempDir(), &Lifecycle{now: time.Now}
	c, err := config.Parse([]byte(`listeners: { web: { bind: ":1", protocol: https, tls: { certificates: { cert: a.pem, key: a.key } } } }`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	r := running{source: source{file: filepath.Join(dir, "lbd.yaml")}, listed: c}
	// settle reads the files until their stamps are stable, and then once more.
	settle := func() (err error) {
		stable := func() bool {
			r, _ = lc.withFiles(r, r)
			return stampOf(filepath.Join(dir, "a.pem")).changed.Sec < time.Now().Add(-stableAfter).Unix()-1
		}
		if !poll.Until(time.Minute, 100*time.Millisecond, stable) {
			t.Fatal("the files stay young")
		}
		r, _ = lc.withFiles(r, r)
		r, _ = lc.withFiles(r, r)
		return r.badFiles
	}
	for _, name := range []string{"first.example", "renewed.example"} {
		if err := certtest.SelfSigned(time.Hour, name).Write(dir, "a"); err != nil {
			t.Fatal(err)
		}
		if err := settle(); err != nil || !slices.Equal(r.certs[0].Names, []string{name}) || len(r.stamps) != 2 {
			t.Fatalf("got %v with %d stamps, and the error %v; want %s", r.certs[0].Names, len(r.stamps), err, name)
		}
	}
	marked := running{listed: c, contents: map[string][]byte{"a.pem": []byte("not read"), "a.key": r.contents["a.key"]}, stamps: r.stamps}
	if got, _ := lc.withFiles(r, marked); string(got.contents["a.pem"]) != "not read" {
		t.Error("an unchanged file was read")
	}
	if err := os.WriteFile(filepath.Join(dir, "a.pem"), []byte("broken"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := settle(); err == nil || r.certs[0].Names[0] != "renewed.example" {
		t.Errorf("beside a broken file: got %v and the error %v", r.certs[0].Names, err)
	}
}

func TestAFileThatGrantsAccessIsNotReadWhileAnEditorRewritesIt(t *testing.T) {
	for name, begin := range map[string]func(string) error{
		"truncated": func(path string) error { return os.Truncate(path, 0) }, "moved away": os.Remove,
	} {
		for _, written := range []string{"alice carol", "alice", ""} {
			path := filepath.Join(t.TempDir(), "users")
			if err := errors.Join(os.WriteFile(path, []byte("alice bob"), 0o600), begin(path)); err != nil {
				t.Fatal(err)
			}
			changed := cmp.Or(stampOf(path), stampOf(filepath.Dir(path))).changed
			began := time.Unix(changed.Unix())
			synctest.Test(t, func(t *testing.T) {
				time.Sleep(time.Until(began))
				time.AfterFunc(time.Second+time.Millisecond, func() { os.WriteFile(path, []byte(written), 0o600) })
				if got, err := readRewritten(path, len("alice bob"), began.Add(stableAfter)); err != nil || string(got) != written {
					t.Errorf("%s: got %q, %v; want %q", name, got, err, written)
				}
			})
		}
	}
}

// withGuests returns a configuration that admits the networks in the file at path.
func withGuests(t *testing.T, path string) running {
	t.Helper()
	c, err := config.Parse([]byte(`listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ match: { client: { file: "`+path+`" } }, respond: {} }]`), config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return running{listed: c, config: c}
}

func TestAWithheldFileOnDiskAdmitsAgainWithTheNextRevision(t *testing.T) {
	path, lc := filepath.Join(t.TempDir(), "guests"), &Lifecycle{now: time.Now}
	if err := os.WriteFile(path, []byte("10.0.0.1"), 0o600); err != nil {
		t.Fatal(err)
	}
	old, next, later := withGuests(t, path), withGuests(t, path), time.Now().Add(time.Minute)
	old.superseded = true
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(later)) // only the stamp of an old file is trusted
		old = lc.readFiles(old, running{}, nil)
		next = lc.readFiles(next, old, nil)
		if len(old.contents[path]) > 0 || string(next.contents[path]) != "10.0.0.1" {
			t.Errorf("got %q and then %q, want nothing and then the file", old.contents[path], next.contents[path])
		}
	})
}
