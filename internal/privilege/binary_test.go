package privilege

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// The files below a directory in /tmp, which is sticky; each case changes one thing.
func TestOnlyProgramsThatOthersCannotChangeAreExecuted(t *testing.T) {
	testenv.Need(t, testenv.OtherUsers)
	const other = 4711
	for _, c := range []struct {
		name   string
		path   string // below the directory
		change func(at func(string) string) error
		says   string // "": it is accepted
	}{
		{"a program of ours", "bin/lbd", func(func(string) string) error { return nil }, ""},
		{"through a link of ours", "link", func(at func(string) string) error { return os.Symlink("bin/../bin/lbd", at("link")) }, ""},
		{"of another user", "bin/lbd", func(at func(string) string) error { return os.Chown(at("bin/lbd"), other, 0) },
			"bin/lbd belongs to uid 4711"},
		{"that its group can write", "bin/lbd", func(at func(string) string) error { return os.Chmod(at("bin/lbd"), 0o775) }, "chmod go-w"},
		{"that all users can write", "bin/lbd", func(at func(string) string) error { return os.Chmod(at("bin/lbd"), 0o757) }, "chmod go-w"},
		{"in a directory of another user", "bin/lbd",
			func(at func(string) string) error { return os.Chown(at("bin"), other, 0) }, "bin belongs to uid 4711"},
		{"in a directory that a group can write", "bin/lbd",
			func(at func(string) string) error { return os.Chmod(at("bin"), 0o775) }, "chmod go-w"},
		{"below such a directory", "bin/lbd", func(at func(string) string) error { return os.Chmod(at("."), 0o777) }, "chmod go-w"},
		{"in a sticky directory", "bin/lbd", func(at func(string) string) error { return os.Chmod(at("bin"), 0o777|os.ModeSticky) }, ""},
		{"through another user's link in a sticky directory", "sticky/link", func(at func(string) string) error {
			err := os.Mkdir(at("sticky"), 0o755)
			if err == nil {
				err = os.Chmod(at("sticky"), 0o777|os.ModeSticky)
			}
			if err == nil {
				err = os.Symlink("../bin/lbd", at("sticky/link"))
			}
			if err == nil {
				err = os.Lchown(at("sticky/link"), other, 0)
			}
			return err
		}, "sticky/link belongs to uid 4711"},
		{"through a link to such a link", "link", func(at func(string) string) error {
			err := os.Mkdir(at("theirs"), 0o755)
			if err == nil {
				err = os.Symlink(at("bin/lbd"), at("theirs/lbd"))
			}
			if err == nil {
				err = os.Chown(at("theirs"), other, 0)
			}
			if err == nil {
				err = os.Symlink("theirs/lbd", at("link"))
			}
			return err
		}, "theirs belongs to uid 4711"},
		{"through links in a circle", "link", func(at func(string) string) error { return os.Symlink("link", at("link")) },
			"too many symbolic links"},
		{"a directory", "bin", func(func(string) string) error { return nil }, "not an executable file"},
		{"no file", "bin/none", func(func(string) string) error { return nil }, "no such file"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir, err := os.MkdirTemp("", "lbd") // t.TempDir is below a directory with the umask's mode
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { os.RemoveAll(dir) })
			at := func(name string) string { return filepath.Join(dir, name) }
			if err := os.Mkdir(at("bin"), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(at("bin/lbd"), []byte("#!/bin/sh\n"), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := c.change(at); err != nil {
				t.Fatal(err)
			}
			f, err := OpenBinary(dir + "/" + c.path)
			if c.says == "" {
				if err != nil {
					t.Fatalf("refused: %v", err)
				}
				if text, _ := io.ReadAll(f); string(text) != "#!/bin/sh\n" {
					t.Errorf("another file is open: %q", text)
				}
				f.Close()
				return
			}
			if err == nil || !strings.Contains(err.Error(), c.says) {
				t.Errorf("got %v, want %q", err, c.says)
			}
		})
	}
}
