package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/textfile"
)

func (c *ctl) configPut() *cobra.Command {
	var a api.ChangeOptions
	return confirmFlags(&cobra.Command{Use: "put NAME[=PATH]...",
		Short: "Replace certificates, lists or pages on all nodes", Args: cobra.MinimumNArgs(1),
		Long: `Replace the contents of files that the shared configuration refers to, on all nodes and
in one generation. NAME is the file or certificate directory exactly as written in the
configuration. lbctl reads it with your permissions, from PATH if you give one. Pass a
new certificate together with its key. If the command fails, no file has changed.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r := fileReader{files: map[string]api.File{}}
			for _, arg := range args {
				name, path, renamed := strings.Cut(arg, "=")
				if !renamed {
					path = name
				}
				if info, err := os.Stat(path); err == nil && info.IsDir() {
					name = certfile.Name(name)
				}
				if err := r.read(name, path); err != nil {
					return err
				}
			}
			return c.change(cmd, "preparing the configuration in the workers", func(api *admin.Client) (api.ChangeResult, error) {
				ctx, cancel := withTimeout(cmd)
				defer cancel()
				return api.PutFiles(ctx, r.files, a)
			})
		}}, &a)
}

// readDraft reads a configuration and the files that it refers to.
func (c *ctl) readDraft(cmd *cobra.Command, file string) (api.Draft, editBase, error) {
	content, err := c.read(file)
	if err != nil {
		return api.Draft{}, editBase{}, err
	}
	text, base := cutBase(string(textfile.Decode(content)))
	d, err := c.draftOf(cmd, file, []byte(text))
	return d, base, err
}

// draftOf adds to a configuration the files that it refers to. It asks lbd which files those are, because that
// depends on the filters compiled into lbd. If lbctl cannot read a file, lbd keeps its current copy.
//
// lbctl does not trust the answer, because a compromised node could ask for any of the user's files. It sends a file
// only if the configuration text names it. lbd also suggests a directory in which to look for files, but lbctl ignores
// that if lbd runs on another host.
func (c *ctl) draftOf(cmd *cobra.Command, file string, text []byte) (d api.Draft, err error) {
	d.Name = file
	ctx, cancel := withTimeout(cmd)
	defer cancel()
	variables := sync.OnceValue(func() config.Variables { return c.variablesFor(ctx, file, text) })
	lookup := func(name string) (string, bool) { return variables().Lookup(name) }
	d.Text, err = config.Include(file, text, lookup)
	if err != nil {
		return d, err
	}
	named, err := c.client().NamedFiles(ctx, d.Text)
	if err != nil {
		return d, err
	}
	if c.remote != nil {
		named.Directory = filepath.Dir(file)
	}
	written := sync.OnceValue(func() map[string]bool {
		// Ignore errors, because some variables may be set only on the node.
		expanded, _ := config.Expand(file, d.Text, lookup)
		return config.WrittenFiles(expanded)
	})
	r := fileReader{files: map[string]api.File{}}
	for _, name := range named.Names {
		if !written()[name] {
			err := unresolvedFile(name, d, lookup)
			if named.Shared { // the nodes would keep the old content, and with it any user that was removed
				return d, err
			}
			c.printError("lbctl: %v", err)
			continue
		}
		switch err := r.read(name, locate(name, filepath.Dir(file), named.Directory)); {
		// Without a shared configuration, each node reads the files from its own disk, so lbctl need not send them.
		case errors.Is(err, errTooLarge) && !named.Shared:
			c.printError("lbctl: %v, so none is sent", err)
			return d, nil
		case errors.Is(err, fs.ErrPermission) && c.remote == nil && slices.Contains(named.Differing, name):
			return d, missing{fmt.Errorf("%w, and the file differs from the shared one; repeat the command as a user who may read it", err)}
		case errors.Is(err, fs.ErrPermission):
			c.printError("lbctl: %v, so it is not sent", err)
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return d, err
		}
	}
	d.Files = r.files
	return d, nil
}

// variablesFor returns the variables in the file that a text names. A text without node settings gets those of the node,
// if that runs on this host. If the file is out of reach, as in a pipeline, only the environment counts. lbctl needs the
// values just for paths, and reports each path that it cannot resolve.
func (c *ctl) variablesFor(ctx context.Context, file string, text []byte) config.Variables {
	variables, _ := config.VariablesOf(file, text, true)
	client := c.client() // sets c.remote
	if variables != nil || c.remote != nil {
		return variables
	}
	if named, err := client.NamedFiles(ctx, []byte("{}")); err == nil && named.VariablesFile != "" {
		variables, _ = config.ReadVariables(named.VariablesFile)
	}
	return variables
}

// unresolvedFile returns the error for a file that the node needs, and that the draft does not name with the variables here.
func unresolvedFile(name string, d api.Draft, lookup func(string) (string, bool)) error {
	text := fmt.Sprintf("cannot send %q, because %s does not refer to that file here; "+
		"give the variables in its path the values that they have on the node", name, d.Name)
	if _, err := config.Expand(d.Name, d.Text, lookup); err != nil {
		text += "\n  " + api.Public(err)
	}
	return errors.New(text)
}

// locate returns the local path for a file name. It looks for a relative name first in `applied`, the directory of the
// configuration being applied, and then in `node`, the directory of the node's own configuration file.
func locate(name, applied, node string) string {
	if filepath.IsAbs(name) {
		return name
	}
	if _, err := os.Lstat(filepath.Join(applied, name)); errors.Is(err, fs.ErrNotExist) {
		return filepath.Join(node, name)
	}
	return filepath.Join(applied, name)
}

var errTooLarge = fmt.Errorf("the files total more than %d MiB", api.MaxSharedBytes>>20)

// fileReader collects files, up to a total size of api.MaxSharedBytes.
type fileReader struct {
	files map[string]api.File
	total int64
}

// read adds a file, or a directory with its certificates and keys.
func (r *fileReader) read(name, path string) error {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return err
	case certfile.IsName(name):
		return r.readDirectory(name, path)
	case !info.Mode().IsRegular():
		return fmt.Errorf("read %s: it is not a regular file", path)
	}
	r.total += int64(len(name)) + info.Size()
	if r.total > api.MaxSharedBytes {
		return errTooLarge
	}
	content, err := os.ReadFile(path)
	if err == nil {
		r.files[name] = api.File{Content: content}
	}
	return err
}

func (r *fileReader) readDirectory(name, path string) error {
	listing, err := certfile.List(path)
	if err != nil {
		return err
	}
	for cert, key := range certfile.Pairs("", listing) {
		for _, file := range []string{cert, key} {
			if _, done := r.files[name+file]; done {
				continue
			}
			if err := r.read(name+file, filepath.Join(path, file)); errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("the directory %s is incomplete: %v", path, err)
			} else if err != nil {
				return err
			}
		}
	}
	r.files[name] = api.File{Content: listing}
	return nil
}
