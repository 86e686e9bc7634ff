package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestWhichSocketLbctlChooses(t *testing.T) {
	const (
		own, ownProgram       = "user/lbd/lbd.sock", "user/lbd.edge/lbd.sock"
		system, systemProgram = "run/lbd/lbd.sock", "run/lbd.edge/lbd.sock"
		readOnly              = "/proc/sys/kernel/ostype" // not even root may write to it
	)
	for name, c := range map[string]struct {
		files          []string
		isSystemDenied bool
		want           string
	}{
		"nothing runs":                        {want: own},
		"the user's lbd is first":             {files: []string{own, ownProgram, system, systemProgram}, want: own},
		"the system's lbd precedes programs":  {files: []string{ownProgram, system, systemProgram}, want: system},
		"the user's program is next":          {files: []string{ownProgram, systemProgram}, want: ownProgram},
		"the system's program is last":        {files: []string{systemProgram}, want: systemProgram},
		"a denied lbd hides no own program":   {files: []string{ownProgram}, isSystemDenied: true, want: ownProgram},
		"a denied lbd yields to nothing else": {files: []string{systemProgram}, isSystemDenied: true, want: system},
		"a deploy socket is not denied": {
			files: []string{ownProgram, "run/lbd/lbd-deploy.sock"}, isSystemDenied: true, want: system,
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			create := func(file string, write func(path string) error) {
				path := filepath.Join(root, file)
				if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := write(path); err != nil {
					t.Fatal(err)
				}
			}
			for _, file := range c.files {
				create(file, func(path string) error { return os.WriteFile(path, nil, 0o600) })
			}
			if c.isSystemDenied {
				create(system, func(path string) error { return os.Symlink(readOnly, path) })
			}
			got := new(ctl).defaultSocket(filepath.Join(root, own), filepath.Join(root, system))
			if want := filepath.Join(root, c.want); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}
