package etcdmember

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// scriptLaunch returns the launch of a script that claims to change its user, and a function that
// starts it and returns the uids with which it has run.
func scriptLaunch(t *testing.T) (launch, func() (uids string, err error)) {
	testenv.Need(t, testenv.OtherUsers)
	t.Parallel()
	dir := testenv.Install(t)
	l := launch{program: filepath.Join(dir, binaryName), runDir: dir, dataDir: t.TempDir()}
	script, uids := filepath.Join(dir, "script"), filepath.Join(dir, "uids")
	text := "#!/bin/sh\necho ' -user UID:GID'\nid -u >>" + uids + "\n"
	if err := errors.Join(os.WriteFile(script, []byte(text), 0o600), os.WriteFile(uids, nil, 0), os.Chmod(uids, 0o666)); err != nil {
		t.Fatal(err)
	}
	if err := testenv.CopyProgram(script, l.program); err != nil {
		t.Fatal(err)
	}
	return l, func() (string, error) {
		p, err := l.start()
		if err == nil {
			<-p.life.Done()
		}
		text, _ := os.ReadFile(uids)
		return strings.TrimSpace(string(text)), err
	}
}

func TestAStoreThatAnotherUserCanReplaceNeverRunsAsRoot(t *testing.T) {
	for name, path := range map[string]func(string) string{"file": filepath.Clean, "directory": filepath.Dir} {
		t.Run(name, func(t *testing.T) {
			l, run := scriptLaunch(t)
			if err := os.Chown(path(l.program), 4711, 0); err != nil {
				t.Fatal(err)
			}
			if uids, err := run(); err != nil || uids != strconv.Itoa(int(account().UID)) {
				t.Errorf("it ran as %q: %v", uids, err)
			}
		})
	}
}

func TestAStoreCannotBecomeRootByItsFiles(t *testing.T) {
	l, run := scriptLaunch(t)
	if err := os.Mkdir(filepath.Join(l.dataDir, "\xff"), 0o700); err != nil { // package fs accepts only UTF-8
		t.Fatal(err)
	}
	if uids, err := run(); err == nil || uids != "" {
		t.Errorf("it ran as %q: %v", uids, err)
	}
}
