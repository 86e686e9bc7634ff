package l7

import (
	"context"
	"fmt"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/cachestore"
)

// CacheLayout is the version of the cache's memory. Workers with another one begin with an empty
// cache.
const CacheLayout = cachestore.Layout

// PurgeCache removes stored responses. When it returns, no process that shares the cache serves
// them. It may block for up to 5 s, if thousands of purges are in progress.
func (p *Proxy) PurgeCache(ctx context.Context, c lb.CachePurge) error {
	purge, err := storePurge(c)
	if err != nil {
		return err
	}
	store, err := p.cache.existing()
	if store == nil || err != nil {
		return err
	}
	return p.cache.purge(ctx, purge, true)
}

// PurgesRecorded reports, after PurgeCache, whether the disks of the cache have recorded the purge. If
// they are out of use, they would bring the removed responses back after a restart of the host.
func (p *Proxy) PurgesRecorded() bool {
	store, done := p.cache.borrow()
	if store == nil {
		return true
	}
	defer done()
	return store.Recorded()
}

// existing returns the store if there may be responses in it. Other processes may have stored
// some in a shared memory.
func (m *cacheMemory) existing() (*cachestore.Store, error) {
	if m.shared != nil {
		return m.open(0)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.store, nil
}

// storePurge converts the purge of an operator into one of the store.
func storePurge(c lb.CachePurge) (cachestore.Purge, error) {
	purge := cachestore.Purge{Scope: cachestore.ScopeAll, Soft: c.Soft}
	if _, err := c.Scope(); err != nil {
		return purge, err
	}
	switch {
	case c.Tag != "":
		purge.Scope, purge.Text = cachestore.ScopeTag, c.Tag
	case c.URL != "":
		purge.Scope, purge.Text = cachestore.ScopeURL, storedURL(c.URL)
		if strings.Count(purge.Text, "/") == 2 {
			purge.Text += "/"
		}
	case c.Prefix != "":
		purge.Scope, purge.Text = cachestore.ScopePrefix, storedURL(c.Prefix)
	case c.Host != "":
		purge.Scope, purge.Text = cachestore.ScopeHost, strings.ToLower(c.Host)
	}
	return purge, nil
}

// storedURL returns a URL, or the beginning of one, as the keys of the cache have it: scheme and
// host in lower case, without the default port.
func storedURL(text string) string {
	scheme, rest, _ := strings.Cut(text, "://")
	scheme = strings.ToLower(scheme)
	end := strings.IndexAny(rest, "/?")
	if end < 0 {
		end = len(rest)
	}
	host := strings.TrimSuffix(strings.ToLower(rest[:end]), fmt.Sprint(":", defaultPort(scheme)))
	return scheme + "://" + host + rest[end:]
}
