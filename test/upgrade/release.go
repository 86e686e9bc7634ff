package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// A release is the name of a released commit.
type release string

// retiredKeys has the listener's keys that a release documented, and that this tree accepts only in a stored text.
var retiredKeys = map[release]string{"c2dd269a": "early_hints: h2"}

// An upgrade from this release ends the open NAT flows, as the changelog says. Their clients must be able to open new ones.
const otherNATTable release = "c2dd269a"

var errNoHistory = errors.New("skipped, because this clone has no history; run git fetch --unshallow")

// find returns an error unless the repository has the commit.
func (r release) find(ctx context.Context) error {
	_, err := command(ctx, ".", "git", "cat-file", "-e", string(r)+"^{commit}")
	if err == nil {
		return nil
	}
	if shallow, _ := command(ctx, ".", "git", "rev-parse", "--is-shallow-repository"); shallow != "false\n" {
		return errNoHistory
	}
	return err
}

func (r release) version() string { return "0.0.0~" + string(r) }

// build returns the path of the release's lbd. The release's own Makefile builds it, so unchanged packages come from Go's cache.
func (r release) build(ctx context.Context) (string, error) {
	bin := filepath.Join("bin", "releases", string(r))
	if _, err := os.Stat(bin); err == nil {
		return filepath.Join(bin, "lbd"), nil
	}
	err := r.withSource(ctx, func(dir string) error {
		if _, err := command(ctx, dir, "make", "build", "VERSION="+r.version()); err != nil {
			return err
		}
		// Only a complete copy gets the name, because the next run trusts it.
		if err := errors.Join(os.RemoveAll(bin+".new"), os.CopyFS(bin+".new", os.DirFS(filepath.Join(dir, "bin")))); err != nil {
			return err
		}
		return os.Rename(bin+".new", bin)
	})
	return filepath.Join(bin, "lbd"), err
}

// withSource calls use with a temporary directory that has the release's files.
func (r release) withSource(ctx context.Context, use func(dir string) error) error {
	dir, err := os.MkdirTemp("", "cirque-"+string(r)+"-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if _, err := command(ctx, ".", "git", "archive", "-o", filepath.Join(dir, "source.tar"), string(r)); err != nil {
		return err
	}
	if _, err := command(ctx, dir, "tar", "-xf", "source.tar"); err != nil {
		return err
	}
	return use(dir)
}

// command runs a program in a directory, and returns its output, which an error has too.
func command(ctx context.Context, dir, program string, args ...string) (string, error) {
	c := exec.CommandContext(ctx, program, args...)
	c.Dir = dir
	out, err := c.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s %s: %w\n%s", filepath.Base(program), strings.Join(args, " "), err, out)
	}
	return string(out), err
}
