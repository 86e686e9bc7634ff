package config

import (
	"io/fs"
	"path"
	"reflect"
	"slices"
	"strings"
)

// Folder is the action of a route that serves files.
type Folder struct {
	// Absolute path of the folder. It replaces the prefix in `match.path`: with the prefix `/static`, a request for
	// /static/a.css gets a.css in this folder. Each node needs its own copy, which `workers.user` must be able to read.
	Root string `yaml:"root" need:"true" short:"true"`
	// File to serve when a request names a folder. lbd never lists a folder's contents.
	Index string `yaml:"index" default:"index.html"`
	// File below `root` to serve in place of missing files, for a single-page application. Default: missing files get a
	// 404.
	Fallback string `yaml:"fallback"`

	named fileName // Root and its position in the document
}

// ErrorAt returns an error at the position of Root in the document.
func (f *Folder) ErrorAt(message, hint string) *Error {
	e := f.named.at
	e.Code, e.Message, e.Hint = CodeFileRead, message, hint
	return &e
}

// IsServable reports whether a folder may serve the file with this relative name. Names that begin with a dot, such as
// .git and .env, are private, except .well-known (RFC 8615).
func IsServable(name string) bool {
	for part := range strings.SplitSeq(name, "/") {
		if strings.HasPrefix(part, ".") && part != ".well-known" {
			return false
		}
	}
	return fs.ValidPath(name) && !strings.Contains(name, "\x00")
}

// FolderPrefixes returns the prefixes to strip from a request's path to get a file name in the route's folder. The
// longest comes first. If a filter of the route rewrites the path, the new path is used as it is, so the result is nil.
func (r *Route) FolderPrefixes() (all []string) {
	if r.hasRole(RewritesPath) {
		return nil
	}
	for _, p := range r.Match.Path {
		if strings.HasPrefix(p, "/") {
			all = append(all, p)
		}
	}
	slices.SortFunc(all, func(a, b string) int { return len(b) - len(a) })
	return all
}

func (r *Route) hasRole(role Role) bool {
	return slices.ContainsFunc(r.Filters, func(f FilterSpec) bool { return f.role.Has(role) })
}

func (v *validator) folder(f *Folder) {
	if f == nil {
		return
	}
	f.named = v.fileAt(f.Root, &f.Root)
	if v.has(&f.Root) && (!path.IsAbs(f.Root) || strings.ContainsAny(f.Root, "{\x00")) {
		v.errorf(&f.Root, CodeRouteAnswer, "such as /srv/www, without placeholders", "%q is not the absolute path of a folder", f.Root)
	}
	f.Root = path.Clean(f.Root)
	if !IsServable(f.Index) || strings.Contains(f.Index, "/") {
		v.errorf(&f.Index, CodeRouteAnswer, "such as index.html", "%q is not the name of an index file", f.Index)
	}
	if v.has(&f.Fallback) && !IsServable(f.Fallback) {
		v.errorf(&f.Fallback, CodeRouteAnswer, "such as index.html, without a slash or a leading dot",
			"%q is not a file below root", f.Fallback)
	}
}

// noteOpenFolders warns if one route serves a folder to everybody while another route restricts access to it.
func (v *validator) noteOpenFolders() {
	open := map[string][]int{} // route indices, by root folder
	for i, r := range v.config.Routes {
		if r.Files != nil && !r.hasRole(Authorizes|RewritesPath) && len(r.Match.Client) == 0 {
			open[r.Files.Root] = append(open[r.Files.Root], i)
		}
	}
	for i, guarded := range v.config.Routes {
		if guarded.Files == nil || !guarded.hasRole(Authorizes) || len(guarded.wholeFolderAt()) == 0 {
			continue
		}
		for root := guarded.Files.Root; root != "/"; root = path.Dir(root) {
			for _, k := range open[root] {
				v.noteOpenFolder(v.config.Routes[k], guarded, i < k)
			}
		}
	}
}

func (v *validator) noteOpenFolder(open, guarded *Route, isGuardFirst bool) {
	for _, prefix := range open.wholeFolderAt() {
		target := path.Join(prefix, guarded.Files.Root[len(open.Files.Root):])
		takes := func(own string) bool { return strings.HasPrefix(target+"/", strings.TrimSuffix(own, "/")+"/") }
		if !isGuardFirst || !coversHosts(guarded.Match.Host, open.Match.Host) || !slices.ContainsFunc(guarded.wholeFolderAt(), takes) {
			v.noteIn(open, wholeRoute, "move that folder out of this one, or add its filters here",
				"requests for %s get the files in %s without passing the guard of the route in line %d",
				target, guarded.Files.Root, guarded.Line)
		}
	}
}

// wholeFolderAt returns the paths below which the route serves all of its folder.
func (r *Route) wholeFolderAt() []string {
	if len(r.Match.Path) == 0 {
		return []string{"/"}
	}
	return r.FolderPrefixes()
}

// SecretFiles returns the files and directories that hold keys, passwords or private data, as the document names them.
// No served folder may contain any of them.
func (c *Config) SecretFiles() []string {
	all := []string{c.Node.DataDir, c.Node.RunDir}
	for _, settings := range []any{c.Cluster, c.ACME, c.Announce} {
		all = appendSecrets(all, reflect.ValueOf(settings))
	}
	for _, d := range c.Cache.Disk {
		all = append(all, d.File)
	}
	for _, l := range c.Listeners {
		if l.TLS == nil {
			continue
		}
		for _, f := range l.TLS.Certificates {
			if len(f.ACME) == 0 {
				all = append(all, f.Key, f.Directory)
			}
		}
	}
	for _, p := range c.Pools {
		all = appendSecrets(all, reflect.ValueOf(p.Discover))
		if p.TLS != nil {
			all = append(all, p.TLS.Key)
		}
		if p.Discover != nil {
			all = append(all, p.Discover.Key)
		}
	}
	for f := range c.allFilters {
		if names, _ := f.Files(); f.role.Has(Authorizes) {
			all = append(all, names...)
		}
	}
	return slices.DeleteFunc(all, func(name string) bool { return name == "" })
}

// appendSecrets appends the values of all keys below v whose names end in _file, such as key_file and token_file.
func appendSecrets(all []string, v reflect.Value) []string {
	v = reflect.Indirect(v)
	switch v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			all = appendSecrets(all, v.Index(i))
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			if strings.HasSuffix(field.Tag.Get("yaml"), "_file") {
				all = append(all, value.String())
			} else if field.IsExported() {
				all = appendSecrets(all, value)
			}
		}
	}
	return all
}
