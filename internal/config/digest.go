package config

import (
	"crypto/sha256"
	"reflect"
)

// Digests returns a digest of each object, keyed by the object's path, such as pools.app. Nodes can thus compare their
// files without sending them. Like Equal, Digests ignores comments and layout. It also ignores the bind addresses of
// listeners and pools, because these may differ between nodes.
func (c *Config) Digests() map[string][sha256.Size]byte {
	all := map[string][sha256.Size]byte{"routes": digestValue(c.Routes), "acme": digestValue(c.ACME), protectSection: c.ProtectDigest()}
	for _, l := range c.Listeners {
		unbound := *l
		unbound.Binds = nil
		all["listeners."+l.Name] = digestValue(unbound)
	}
	for _, p := range c.Pools {
		unbound := *p
		unbound.Bind = Pool{}.Bind
		all["pools."+p.Name] = digestValue(unbound)
	}
	for _, s := range c.Services {
		all["services."+s.Name] = digestValue(s)
	}
	return all
}

// ProtectDigest returns the entry of Digests for the protect section.
func (c *Config) ProtectDigest() [sha256.Size]byte { return digestValue(c.Protect) }

func digestValue(v any) [sha256.Size]byte {
	return sha256.Sum256([]byte(canonical(reflect.ValueOf(v))))
}
