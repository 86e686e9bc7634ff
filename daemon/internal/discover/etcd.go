package discover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
)

// etcd is a source that reads all keys with a given prefix in etcd. Each value lists backends.
type etcd struct {
	api      *registry
	from, to []byte // the key range
	revision int64  // etcd's revision at the last Find
	found    map[string]Answer
	entries  int // number of entries in found, including skipped ones
}

func newEtcd(d config.Discovery) *etcd {
	e := &etcd{api: newRegistry(d, "http://127.0.0.1:2379"), from: []byte(d.Etcd.Prefix), to: prefixEnd(d.Etcd.Prefix)}
	// This header makes an etcd member end the watch when the member has no leader, because such a member no longer
	// receives changes.
	e.api.header = http.Header{"Grpc-Metadata-Hasleader": {"true"}}
	return e
}

// prefixEnd returns the exclusive end of the key range for a prefix, for example "wec" for "web". Incrementing the last
// byte cannot overflow, because the prefix is UTF-8. For an empty prefix the result is "\x00", which means "no upper
// bound" to etcd.
func prefixEnd(prefix string) []byte {
	end := []byte(prefix)
	if len(end) == 0 {
		return []byte{0}
	}
	end[len(end)-1]++
	return end
}

// The messages of the JSON gateway. Bytes are in base64 and integers are strings.
type (
	etcdHeader struct {
		Revision int64 `json:"revision,string"`
	}
	etcdPair struct {
		Key   []byte `json:"key"`
		Value []byte `json:"value"`
	}
	etcdRange struct {
		Header etcdHeader `json:"header"`
		Pairs  []etcdPair `json:"kvs"`
	}
	etcdChange struct {
		Error *struct {
			Message string `json:"message"`
		} `json:"error"`
		Result struct {
			Created  bool   `json:"created"`
			Canceled bool   `json:"canceled"`
			Reason   string `json:"cancel_reason"`
			// Compacted is the oldest revision that etcd still has. It is set if the watch asked for an even older
			// revision.
			Compacted int64 `json:"compact_revision,string"`
			Events    []struct {
				Type string   `json:"type"`
				Pair etcdPair `json:"kv"`
			} `json:"events"`
		} `json:"result"`
	}
)

// Find reads all keys.
func (e *etcd) Find(ctx context.Context) (Answer, error) {
	if err := e.api.load(); err != nil {
		return Answer{}, err
	}
	if err := e.logIn(ctx); err != nil {
		return Answer{}, err
	}
	var all etcdRange
	if err := e.api.post(ctx, "/v3/kv/range", map[string]any{"key": e.from, "range_end": e.to}, &all); err != nil {
		return Answer{}, err
	}
	e.found, e.entries = map[string]Answer{}, 0
	for _, p := range all.Pairs {
		if err := e.set(p); err != nil {
			return Answer{}, err
		}
	}
	e.revision = all.Header.Revision
	return e.all(), nil
}

// logIn authenticates to etcd and obtains a token. For etcd, the token file holds a user name and a password.
func (e *etcd) logIn(ctx context.Context) error {
	if e.api.secret == "" {
		return nil
	}
	name, password, ok := strings.Cut(e.api.secret, ":")
	if !ok {
		return fmt.Errorf("%s does not have the form USER:PASSWORD", e.api.token)
	}
	var reply struct {
		Token string `json:"token"`
	}
	e.api.authorization = ""
	err := e.api.post(ctx, "/v3/auth/authenticate", map[string]string{"name": name, "password": password}, &reply)
	e.api.authorization = reply.Token
	return err
}

// Watch follows the changes after the revision of the last Find.
func (e *etcd) Watch(ctx context.Context, report func(Answer)) error {
	create := map[string]any{"key": e.from, "range_end": e.to, "start_revision": e.revision + 1}
	text, err := json.Marshal(map[string]any{"create_request": create})
	if err != nil {
		return err
	}
	res, err := e.api.do(ctx, http.MethodPost, "/v3/watch", text)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	return follow(ctx, res.Body, e.apply, func() (bool, error) {
		report(e.all())
		return false, nil
	})
}

func (e *etcd) apply(c etcdChange) (changed bool, err error) {
	switch {
	case c.Error != nil:
		return false, errors.New(c.Error.Message)
	case c.Result.Compacted != 0:
		return false, errFindAgain
	case c.Result.Canceled:
		return false, fmt.Errorf("etcd ended the watch: %s", c.Result.Reason)
	}
	for _, event := range c.Result.Events {
		if event.Type == "DELETE" {
			e.remove(string(event.Pair.Key))
		} else if err := e.set(event.Pair); err != nil {
			return false, err
		}
	}
	return c.Result.Created || len(c.Result.Events) > 0, nil
}

// set replaces one key's backends. It returns an error if the source would exceed its limits.
func (e *etcd) set(p etcdPair) error {
	key := string(p.Key)
	e.remove(key)
	found := readValue(key, strings.TrimSpace(string(p.Value)))
	entries := len(found.Backends) + len(found.Skipped)
	if len(key) > maxKey || e.entries+entries > config.MaxBackends {
		return fmt.Errorf("key %.100q: a source has at most %d backends, and a key %d bytes", key, config.MaxBackends, maxKey)
	}
	if entries > 0 {
		e.found[key], e.entries = found, e.entries+entries
	}
	return nil
}

// readValue parses a key's value, which is either one address or a list of backends in the same form as in a pool.
func readValue(key, text string) (found Answer) {
	if a, err := netip.ParseAddrPort(text); err == nil {
		b, err := backend(a.Addr().String(), int(a.Port()))
		found.add("key "+key, b, err)
		return found
	}
	found, err := parseList(key, []byte(text))
	if err != nil {
		found.Skipped = []error{err}
	}
	for i, err := range found.Skipped {
		// Copy the error's text instead of wrapping the error, so that it does not keep the key's value in memory.
		found.Skipped[i] = fmt.Errorf("key %.400s", api.Public(err))
	}
	return found
}

func (e *etcd) remove(key string) {
	e.entries -= len(e.found[key].Backends) + len(e.found[key].Skipped)
	delete(e.found, key)
}

func (e *etcd) all() Answer {
	all := Answer{Good: pollEvery}
	// Sort the keys, so that the same one always wins if two keys list the same address.
	for _, key := range slices.Sorted(maps.Keys(e.found)) {
		all.Backends = append(all.Backends, e.found[key].Backends...)
		all.Skipped = append(all.Skipped, e.found[key].Skipped...)
	}
	return all
}
