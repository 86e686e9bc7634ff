package api

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// Replaced returns a function that reports whether one of all has successors, so that no client will notice its end. A
// directory often keeps the old file beside the renewed one. Each name needs a valid successor in a file of the same listener, with
// the same type of key, and self-signed only if the old one is. The first call indexes all.
func Replaced(all []Certificate, now time.Time) func(*Certificate) bool {
	type use struct {
		listener, name, keyType string
		isSelfSigned            bool
	}
	useOf := func(c *Certificate, name string) use {
		keyType, _, _ := strings.Cut(c.Key, " ")
		return use{c.Listener, strings.ToLower(name), keyType, c.Subject == c.Issuer}
	}
	mayReplace := func(c *Certificate) bool {
		return c.Listener != "" && c.Renewal == nil && c.Nodes == nil && !c.NotBefore.After(now)
	}
	latest := sync.OnceValue(func() map[use]*Certificate {
		index := map[use]*Certificate{}
		for i := range all {
			if c := &all[i]; mayReplace(c) {
				for _, name := range c.Names {
					if u := useOf(c, name); index[u] == nil || c.NotAfter.After(index[u].NotAfter) {
						index[u] = c
					}
				}
			}
		}
		return index
	})
	return func(old *Certificate) bool {
		return old.Renewal == nil && len(old.Names) > 0 && !slices.ContainsFunc(old.Names, func(name string) bool {
			next := latest()[useOf(old, name)]
			return next == nil || !next.NotAfter.After(old.NotAfter)
		})
	}
}
