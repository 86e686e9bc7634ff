package atomicfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestAFileGetsTheRequestedPermissionsWhateverItHad(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	for _, perm := range []fs.FileMode{0o666, 0o600, 0o400, 0o640} {
		if err := Write(path, []byte(perm.String()), perm); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if text, err := os.ReadFile(path); err != nil || string(text) != perm.String() || info.Mode() != perm {
			t.Errorf("after a write with %v, the file has %v and %q (%v)", perm, info.Mode(), text, err)
		}
	}
}

func TestUnfinishedContentStaysInTheDirectoryOfItsFile(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", t.TempDir()) // on the same file system, so that a rename from there would work
	f, err := Create(filepath.Join(dir, "key"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	if filepath.Dir(f.Name()) != dir {
		t.Errorf("the content goes to %s, outside %s", f.Name(), dir)
	}
	if err := f.Cleanup(); err != nil {
		t.Fatal(err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("an abandoned write has left %v (%v)", left, err)
	}
}
