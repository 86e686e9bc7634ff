package handler

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/atomicfile"
	"github.com/cirque-lb/lb/internal/terms"
)

// Keyring changes the cluster keys at run time. It updates cluster.key_file, and everything that depends on the keys:
// gossip, the tags of tunnel packets and the keys of session tickets. The file is written first, so that a restart uses
// the same keys.
type Keyring struct {
	File    string // cluster.key_file, or "" if there is none
	Cluster *cluster.Cluster
	Changed func([]cluster.Key) // receives the new keys once the cluster uses them
	Note    func(terms.Event)

	mu sync.Mutex // serializes changes
}

func keyProblem(status int, code, hint, format string, args ...any) error {
	return &admin.Error{Status: status, Code: code, Detail: fmt.Sprintf(format, args...), Hint: hint}
}

func (r *Keyring) ready() error {
	if r == nil || r.Cluster == nil || r.File == "" {
		return keyProblem(http.StatusNotFound, admin.CodeNotFound, "", "this node has no cluster.key_file")
	}
	return nil
}

// list returns the names of the keys of each node.
func (r *Keyring) list() ([]admin.KeyRing, error) {
	if err := r.ready(); err != nil {
		return nil, err
	}
	all := []admin.KeyRing{}
	for _, one := range r.Cluster.KeyRings() {
		all = append(all, admin.KeyRing{Node: one.Member, Alive: one.Alive, Keys: one.Names})
	}
	return all, nil
}

// change adds a key, makes a key the signing key (action "use"), or removes a key.
func (r *Keyring) change(o admin.KeyChange, by string) error {
	if err := r.ready(); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	had := r.Cluster.Keys()
	keys, err := r.next(had, o)
	if err != nil {
		return err
	}
	if !slices.Equal(had, keys) {
		if err := r.save(keys); err != nil {
			return err
		}
		r.Note(terms.Event{
			Kind: "cluster.key", Subject: keys[0].Name(),
			Detail: fmt.Sprintf("%s by %s; the node now has %d keys", o.Action, by, len(keys)),
		})
	}
	return nil
}

// next returns the keys that result from change o. Unless the change is forced, a key can become the signing key only
// once every node has it, and can be removed only once no node signs with it.
func (r *Keyring) next(had []cluster.Key, o admin.KeyChange) ([]cluster.Key, error) {
	if o.Action == "add" {
		parsed, err := cluster.ParseKeys([]byte(o.Key))
		switch {
		case err != nil || len(parsed) != 1:
			return nil, keyProblem(http.StatusBadRequest, admin.CodeRequest, "create a key with `lbctl cluster key new`",
				"not a key: a key has 64 hexadecimal digits")
		case slices.Contains(had, parsed[0]):
			return had, nil
		case len(had) == 2:
			return nil, keyProblem(http.StatusConflict, admin.CodeConflict,
				"finish the current rotation with `lbctl cluster key remove`", "the node already has two keys, %s and %s",
				had[0].Name(), had[1].Name())
		}
		return append(had, parsed[0]), nil
	}
	at := slices.IndexFunc(had, func(k cluster.Key) bool { return k.Name() == o.Key || k.String() == o.Key })
	switch {
	case at < 0:
		return nil, keyProblem(http.StatusNotFound, admin.CodeNotFound, "`lbctl cluster key list` lists the keys",
			"this node has no key %q", short(o.Key))
	case o.Action == "use" && at == 0:
		return had, nil
	case o.Action == "use":
		if without := r.nodesWhere(func(names []string) bool { return !slices.Contains(names, had[at].Name()) }); without != nil &&
			!o.Force {
			return nil, keyProblem(http.StatusConflict, admin.CodeConflict,
				"run `lbctl cluster key add` on these nodes first, or use --force",
				"%s would be locked out, because they lack key %s", strings.Join(without, ", "), had[at].Name())
		}
		return []cluster.Key{had[at], had[1-at]}, nil
	case o.Action == "remove" && at == 0:
		return nil, keyProblem(http.StatusConflict, admin.CodeConflict,
			"switch to another key first with `lbctl cluster key use`", "this node signs with key %s", had[0].Name())
	case o.Action == "remove":
		if using := r.nodesWhere(func(names []string) bool { return names[0] == had[at].Name() }); using != nil && !o.Force {
			return nil, keyProblem(http.StatusConflict, admin.CodeConflict,
				"run `lbctl cluster key use` on these nodes first, or use --force", "%s still sign with key %s",
				strings.Join(using, ", "), had[at].Name())
		}
		return []cluster.Key{had[0]}, nil
	}
	return nil, keyProblem(http.StatusBadRequest, admin.CodeRequest, "use add, use or remove", "unknown action %q for a key", o.Action)
}

func short(key string) string { return key[:min(len(key), 16)] }

// nodesWhere calls so() with the names of each node's keys, and lists the nodes for which it returns true. Dead nodes
// are checked too, because they will need a key in common with the cluster to rejoin. Nodes that have left the cluster
// are skipped.
func (r *Keyring) nodesWhere(so func([]string) bool) (names []string) {
	states := map[string]api.PeerState{}
	for _, m := range r.Cluster.Peers() {
		states[m.Name] = m.State
	}
	for _, one := range r.Cluster.KeyRings() {
		switch state := states[one.Member]; {
		case len(one.Names) == 0 || !so(one.Names):
		case state == api.PeerAlive:
			names = append(names, one.Member)
		case state.Unreachable():
			names = append(names, one.Member+" (unreachable)")
		}
	}
	return names
}

func (r *Keyring) save(keys []cluster.Key) error {
	text := ""
	for _, k := range keys {
		text += k.String() + "\n"
	}
	mode := os.FileMode(0o600)
	if was, err := os.Stat(r.File); err == nil {
		mode = was.Mode().Perm()
	}
	if err := atomicfile.Write(r.File, []byte(text), mode); err != nil {
		return keyProblem(http.StatusInsufficientStorage, admin.CodeState, "free disk space, or give lbd write permission",
			"%v; the keys are unchanged", err)
	}
	if err := r.Cluster.SetKeys(keys); err != nil {
		return err
	}
	r.Changed(keys)
	return nil
}

func (c adminHandler) Keys(context.Context) ([]admin.KeyRing, error) { return c.parts.Keys.list() }

func (c adminHandler) ChangeKey(_ context.Context, o admin.KeyChange, a api.ChangeOptions) error {
	return c.parts.Keys.change(o, a.By)
}
