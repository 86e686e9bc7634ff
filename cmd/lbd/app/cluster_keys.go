package app

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/google/renameio/v2"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/cmd/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// keyring changes cluster.key_file at run time, and everything that depends on it: gossip,
// the tags of tunnel packets and the keys of session tickets. It writes the file first, so
// that a restart uses the same keys.
type keyring struct {
	mu      sync.Mutex // serializes changes
	file    string
	cluster *cluster.Cluster
	tickets func(secrets [][]byte)
	note    func(lb.Event)
}

func keyProblem(status int, code, hint, format string, args ...any) error {
	return &admin.Error{Status: status, Code: code, Detail: fmt.Sprintf(format, args...), Hint: hint}
}

func (r *keyring) ready() error {
	if r == nil || r.cluster == nil || r.file == "" {
		return keyProblem(http.StatusNotFound, admin.CodeNotFound, "", "this node has no cluster.key_file")
	}
	return nil
}

// list returns the names of the keys of each node.
func (r *keyring) list() ([]admin.KeyRing, error) {
	if err := r.ready(); err != nil {
		return nil, err
	}
	all := []admin.KeyRing{}
	for _, one := range r.cluster.KeyRings() {
		all = append(all, admin.KeyRing{Node: one.Member, Alive: one.Alive, Keys: one.Names})
	}
	return all, nil
}

// change adds, uses or removes a key.
func (r *keyring) change(o admin.KeyChange, by string) error {
	if err := r.ready(); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	had := r.cluster.Keys()
	keys, err := r.next(had, o)
	if err != nil {
		return err
	}
	if !slices.Equal(had, keys) {
		if err := r.save(keys); err != nil {
			return err
		}
		r.note(lb.Event{Kind: "cluster.key", Subject: keys[0].Name(), Detail: fmt.Sprintf("%s by %s; the node now has %d keys", o.Action, by, len(keys))})
	}
	return nil
}

// next returns the keys after a change. Unless the change is forced, a key is used only
// after every node has it, and removed only after no node signs with it.
func (r *keyring) next(had []cluster.Key, o admin.KeyChange) ([]cluster.Key, error) {
	if o.Action == "add" {
		parsed, err := cluster.ParseKeys([]byte(o.Key))
		switch {
		case err != nil || len(parsed) != 1:
			return nil, keyProblem(http.StatusBadRequest, admin.CodeRequest, "create a key with `lbctl cluster key new`", "not a key: a key has 64 hexadecimal digits")
		case slices.Contains(had, parsed[0]):
			return had, nil
		case len(had) == 2:
			return nil, keyProblem(http.StatusConflict, admin.CodeConflict, "finish the current rotation with `lbctl cluster key remove`", "the node already has two keys, %s and %s", had[0].Name(), had[1].Name())
		}
		return append(had, parsed[0]), nil
	}
	at := slices.IndexFunc(had, func(k cluster.Key) bool { return k.Name() == o.Key || k.String() == o.Key })
	switch {
	case at < 0:
		return nil, keyProblem(http.StatusNotFound, admin.CodeNotFound, "`lbctl cluster key list` lists the keys", "this node has no key %q", short(o.Key))
	case o.Action == "use" && at == 0:
		return had, nil
	case o.Action == "use":
		if without := r.nodesWhere(func(names []string) bool { return !slices.Contains(names, had[at].Name()) }); without != nil && !o.Force {
			return nil, keyProblem(http.StatusConflict, admin.CodeConflict, "run `lbctl cluster key add` on these nodes first, or use --force", "%s would be locked out, because they lack key %s", strings.Join(without, ", "), had[at].Name())
		}
		return []cluster.Key{had[at], had[1-at]}, nil
	case o.Action == "remove" && at == 0:
		return nil, keyProblem(http.StatusConflict, admin.CodeConflict, "switch to another key first with `lbctl cluster key use`", "this node signs with key %s", had[0].Name())
	case o.Action == "remove":
		if using := r.nodesWhere(func(names []string) bool { return names[0] == had[at].Name() }); using != nil && !o.Force {
			return nil, keyProblem(http.StatusConflict, admin.CodeConflict, "run `lbctl cluster key use` on these nodes first, or use --force", "%s still sign with key %s", strings.Join(using, ", "), had[at].Name())
		}
		return []cluster.Key{had[0]}, nil
	}
	return nil, keyProblem(http.StatusBadRequest, admin.CodeRequest, "use add, use or remove", "unknown action %q for a key", o.Action)
}

func short(key string) string { return key[:min(len(key), 16)] }

// nodesWhere lists the nodes whose keys match. It includes dead nodes, because a node
// without a common key could not rejoin, but no nodes that left.
func (r *keyring) nodesWhere(so func([]string) bool) (names []string) {
	states := map[string]api.PeerState{}
	for _, m := range r.cluster.Peers() {
		states[m.Name] = m.State
	}
	for _, one := range r.cluster.KeyRings() {
		switch state := states[one.Member]; {
		case len(one.Names) == 0 || !so(one.Names):
		case state == api.PeerAlive:
			names = append(names, one.Member)
		case state == api.PeerDead:
			names = append(names, one.Member+" (unreachable)")
		}
	}
	return names
}

func (r *keyring) save(keys []cluster.Key) error {
	text := ""
	for _, k := range keys {
		text += k.String() + "\n"
	}
	mode := os.FileMode(0o600)
	if was, err := os.Stat(r.file); err == nil {
		mode = was.Mode().Perm()
	}
	if err := renameio.WriteFile(r.file, []byte(text), mode); err != nil {
		return keyProblem(http.StatusInsufficientStorage, admin.CodeState, "free disk space, or give lbd write permission", "%v; the keys are unchanged", err)
	}
	if err := r.cluster.SetKeys(keys); err != nil {
		return err
	}
	r.tickets(ticketSecrets(keys))
	return nil
}

func (c adminHandler) Keys(context.Context) ([]admin.KeyRing, error) { return c.keys.list() }

func (c adminHandler) ChangeKey(_ context.Context, o admin.KeyChange, a api.ChangeOptions) error {
	return c.keys.change(o, a.By)
}
