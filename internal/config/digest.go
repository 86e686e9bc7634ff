package config

import (
	"crypto/sha256"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
)

// Digests returns a digest of each object by its path, such as pools.app, so that nodes can compare their files without
// sending them. Like Diff, it ignores comments and layout. It also ignores the addresses to which listeners and pools bind,
// which may be those of the node.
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
		if !p.OneAtATime() {
			unbound.Backends = slices.SortedFunc(slices.Values(p.Backends), func(a, b *Backend) int { return strings.Compare(a.Address, b.Address) })
		}
		all["pools."+p.Name] = digestValue(unbound)
	}
	for _, s := range c.Services {
		all["services."+s.Name] = digestValue(s)
	}
	return all
}

// ProtectDigest returns the entry of Digests for the section protect.
func (c *Config) ProtectDigest() [sha256.Size]byte { return digestValue(c.Protect) }

func digestValue(v any) [sha256.Size]byte {
	h := sha256.New()
	writeValue(h, reflect.ValueOf(v))
	return [sha256.Size]byte(h.Sum(nil))
}

// writeValue omits keys with a zero value, so that most new keys of a later version change no digest.
func writeValue(w io.Writer, v reflect.Value) {
	if v.Kind() == reflect.Pointer {
		if !v.IsNil() {
			writeValue(w, v.Elem())
		}
		return
	}
	if text, scalar := scalarString(v); scalar {
		fmt.Fprintf(w, "%q", text)
		return
	}
	fmt.Fprint(w, "{")
	switch v.Kind() {
	case reflect.Struct:
		for _, f := range keysOf(v.Type()) {
			if field := v.FieldByIndex(f.Index); !field.IsZero() {
				fmt.Fprint(w, f.Name)
				writeValue(w, field)
			}
		}
	case reflect.Map:
		for _, key := range slices.SortedFunc(v.Seq(), func(a, b reflect.Value) int { return strings.Compare(a.String(), b.String()) }) {
			writeValue(w, key)
			writeValue(w, v.MapIndex(key))
		}
	case reflect.Slice:
		for i := range v.Len() {
			writeValue(w, v.Index(i))
		}
	}
	fmt.Fprint(w, "}")
}
