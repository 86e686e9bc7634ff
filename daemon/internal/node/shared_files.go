package node

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/words"
)

// A shared configuration has the contents of the files that it names (config.SharedFiles). They come from the client of an
// edit, or from the node that adopts. A file that it lacks is read from the disk of each node, as earlier versions read all.

// errNotSent keeps a client from naming a file that only lbd may read.
var errNotSent = errors.New("lbctl found no such file that it may read, and the shared configuration lacks it")

// maxReplaced bounds api.File.Replaced. It covers a year of weekly renewals.
const maxReplaced = 64

// PutFiles replaces the contents of files that the shared configuration names.
func (lc *Lifecycle) PutFiles(ctx context.Context, files map[string]api.File, a api.ChangeOptions) (api.ChangeResult, error) {
	names := slices.Sorted(maps.Keys(files))
	if len(names) == 0 {
		return api.ChangeResult{}, fail(Invalid, "", "the request has no files")
	}
	return lc.change(ctx, edit{action: "put " + words.SomeOf(names), command: commandWith("put", files), ChangeOptions: a, confirmable: true,
		next: func(now running) (source, error) {
			if now.owner == datadir.OwnedFile {
				return source{}, fail(OwnedByFile, "", "this node reads its files by itself, because %s configures it; "+
					"replace them on each node, or run `lbctl config adopt` to share them", now.file)
			}
			contents := map[string][]byte{}
			for name, f := range now.shared.Files() {
				contents[name] = f.Content
			}
			for name, f := range files {
				contents[name] = f.Content
			}
			named := slices.Compact(slices.Sorted(now.listed.SharedFiles(contents)))
			for _, name := range names {
				if _, found := slices.BinarySearch(named, name); !found {
					return source{}, fail(NotFound, "write NAME=PATH with a name of the configuration: "+words.SomeOf(named),
						"the shared configuration names no file %s", name)
				}
			}
			next := now.source.withSent(files)
			for name, f := range next.sent {
				if old, had := now.shared.Files()[name]; had {
					f.Replaced = append([][sha256.Size]byte{digestOf(name, old.Content)}, f.Replaced[:min(len(f.Replaced), maxReplaced-1)]...)
					next.sent[name] = f
				}
			}
			return next, nil
		}})
}

// commandWith returns the text that identifies an edit with files.
func commandWith(command string, files map[string]api.File) string {
	var b strings.Builder
	b.WriteString(command)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		fmt.Fprintf(&b, " %x", digestOf(name, files[name].Content))
	}
	return b.String()
}

// NamedFiles returns the files that a client sends with a text. There are none if the text is invalid, which its edit reports.
func (lc *Lifecycle) NamedFiles(d api.Draft) api.NamedFiles {
	now := lc.current()
	named := api.NamedFiles{Names: []string{}, Directory: filepath.Dir(now.file)}
	if now.owner == datadir.OwnedFile && lc.isAlone() {
		return named
	}
	d, _, _ = lc.splitOwnFile(d)
	if c, err := now.source.withDraft(d).parse(lc.state.filters, now.listed); err == nil {
		named.Names = append(named.Names, slices.Compact(slices.Sorted(c.SharedFiles(nil)))...)
	}
	return named
}

// withSent returns the source with files that replace those of its set, except those that are older or that PutFiles has
// replaced. Otherwise an edit on a host with an old copy of a certificate would undo its renewal.
func (s source) withSent(files map[string]api.File) source {
	s.sent, s.older = map[string]api.File{}, nil
	now := time.Now() // the clock of file systems
	for name, f := range files {
		old, had := s.shared.Files()[name]
		if f.Replaced == nil { // only a backup has its own
			f.Replaced = old.Replaced
		}
		switch f.Replaced = f.Replaced[:min(len(f.Replaced), maxReplaced)]; {
		case had && bytes.Equal(old.Content, f.Content):
		case !f.Modified.IsZero() && wasReplaced(name, f.Content, old):
			s.older = append(s.older, name)
		case f.Modified.IsZero() || f.Modified.After(now):
			f.Modified = now
			s.sent[name] = f
		case had && !f.Modified.After(old.Modified):
			s.older = append(s.older, name)
		default:
			s.sent[name] = f
		}
	}
	return s
}

// wasReplaced reports whether PutFiles has replaced this content of a shared file.
func wasReplaced(name string, content []byte, shared api.File) bool {
	return len(shared.Replaced) > 0 && slices.Contains(shared.Replaced, digestOf(name, content))
}

// undated returns files that withSent accepts in any case.
func undated(files map[string]api.File) map[string]api.File {
	all := make(map[string]api.File, len(files))
	for name, f := range files {
		all[name] = api.File{Content: f.Content}
	}
	return all
}

// sharedFile returns a file that does not come from the disk.
func (s source) sharedFile(name string) (api.File, bool) {
	if f, ok := s.sent[name]; ok {
		return f, true
	}
	f, ok := s.shared.Files()[name]
	return f, ok
}

// shareable returns the contents of the files for an adoption or a backup. There are none if they exceed the bound; each node
// then needs its own copies.
func (r running) shareable() map[string]api.File {
	all, total := map[string]api.File{}, 0
	for name := range r.listed.SharedFiles(r.contents) {
		if _, seen := all[name]; !seen && r.contents[name] != nil {
			all[name] = api.File{Content: r.contents[name], Replaced: r.shared.Files()[name].Replaced}
			total += len(name) + len(r.contents[name])
		}
	}
	if total > api.MaxSharedBytes {
		return nil
	}
	return all
}

// sealFiles gives r the set of exactly those files that it names. It keeps the set if that has them.
func (r *running) sealFiles() error {
	if r.sent == nil {
		return nil
	}
	files := map[string]api.File{}
	for name := range r.listed.SharedFiles(r.contents) {
		if f, ok := r.sharedFile(name); ok {
			files[name] = api.File{Content: r.contents[name], Modified: f.Modified, Replaced: f.Replaced}
		}
	}
	r.sent = nil
	if maps.EqualFunc(files, r.shared.Files(), func(a, b api.File) bool { return bytes.Equal(a.Content, b.Content) }) {
		return nil
	}
	var err error
	if r.shared, err = sharedfiles.New(files); err != nil {
		return because(err, Rejected, "remove some, or keep the configuration in the files of the nodes", "share the files")
	}
	return nil
}

// filesOnDisk returns the files of a shared configuration that it lacks.
func (r running) filesOnDisk() (names []string) {
	if r.owner != datadir.OwnedDocument {
		return nil
	}
	for name := range r.listed.SharedFiles(r.contents) {
		if _, ok := r.sharedFile(name); !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// fileDifferences lists the shared files that get another content. It never shows contents.
func fileDifferences(old, then running) (all []api.Difference) {
	if old.shared == then.shared {
		return nil
	}
	for _, name := range slices.Compact(slices.Sorted(then.listed.SharedFiles(then.contents))) {
		if before, had := old.contents[name]; had && !bytes.Equal(before, then.contents[name]) {
			all = append(all, api.Difference{Path: "files." + name, Text: "changed the content of " + name})
		}
	}
	return all
}

// savedFiles reads the set of a record.
func savedFiles(dir datadir.Dir, r datadir.Record) (*sharedfiles.Set, error) {
	if r.Shared == "" {
		return nil, nil
	}
	data, err := dir.ReadShared(r.Shared)
	if err != nil {
		return nil, fmt.Errorf("read the shared files of generation %s: %w", r.Generation, err)
	}
	set, err := sharedfiles.Open(data)
	if err != nil {
		dir.DiscardShared(r.Shared)
		return nil, fmt.Errorf("read the shared files of generation %s: %w", r.Generation, err)
	}
	return set, nil
}

// KeysChanged adapts the store to the present keys of the cluster. It takes at most 5 s.
func (lc *Lifecycle) KeysChanged(ctx context.Context) {
	if lc.replica != nil {
		lc.replica.KeysChanged(ctx)
	}
}

// newerOnDisk has the files that were replaced on this node, although the workers use the content in a set.
type newerOnDisk struct {
	set   *sharedfiles.Set
	names []string
}

func (r running) newerOnDisk() newerOnDisk {
	found, read := newerOnDisk{set: r.shared}, Reader(r.file)
	for name, f := range r.shared.Files() {
		if info, err := os.Stat(PathOf(r.file, name)); err != nil || !info.ModTime().After(f.Modified) {
			continue
		}
		if content, err := read(name); err == nil && !bytes.Equal(content, f.Content) && !wasReplaced(name, content, f) &&
			!(certfile.IsName(name) && certfile.IsEmpty(content)) {
			found.names = append(found.names, name)
		}
	}
	return found
}

func (lc *Lifecycle) sharedFileProblems(now running) []api.Problem {
	if lc.newerOnDisk.set != now.shared || len(lc.newerOnDisk.names) == 0 {
		return nil
	}
	return []api.Problem{{Subject: "files",
		Text: "the shared configuration has an older content of " + someFiles(lc.newerOnDisk.names) + " than the disk of this node, and stays in use",
		Do:   "run `lbctl config put FILE...` to use the files of this node on all nodes, or remove them"}}
}

func sharedFileNotes(s *Snapshot) []string {
	if names := s.running.onDisk; s.Clustered && len(names) > 0 {
		return []string{"each node reads " + words.SomeOf(slices.Clone(names)) + " from its own disk; to share the contents, run `lbctl config show | lbctl config apply -f -`"}
	}
	return nil
}

// rejection returns why this node cannot apply a text, for other nodes. It names the files that cannot be read.
func rejection(err error) string {
	text, _, _ := strings.Cut(api.Public(err), " The running configuration")
	es, _ := errors.AsType[config.Errors](err)
	for _, e := range es {
		if e.Code == config.CodeFileRead {
			text = strings.Replace(text, e.Public(), e.Public()+" ("+e.Message+")", 1)
		}
	}
	return text
}
