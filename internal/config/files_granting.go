package config

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/netlist"
	"github.com/cirque-lb/lb/internal/textfile"
)

// A file that goes bad normally keeps its last good content. That would keep access which an operator has withdrawn, so
// a file that grants access is always used as it is now. Its bad parts are skipped, and a missing file counts as empty.
//
// One file can have both uses. For example, ca.pem may verify clients and backends. While such a file is bad, its name
// holds the last good content, and a second entry holds the present one. See Present.

// fileUse says which content of a file applies while the file is bad.
type fileUse uint8

const (
	useLastGood fileUse = 1 << iota // certificates, pages, block lists
	usePresent                      // passwords, keys for tokens, client CAs, permitted networks
	// useBoth is for a list in a condition that may shut its clients out. Package route tries both contents, and takes
	// the safe side.
	useBoth = useLastGood | usePresent
)

// presentPrefix begins the name of the entry with a bad file's present content. No real file can have such a name.
const presentPrefix = "\x00present "

// Present returns the key under which a result of ReadFiles has the present content of a file. That is the name itself,
// unless the name holds the last good content. Whatever grants access must use the present content.
func Present(contents map[string][]byte, name string) string {
	if _, differs := contents[presentPrefix+name]; differs {
		return presentPrefix + name
	}
	return name
}

// Grants reports whether the configuration may admit clients by the named file.
func (c *Config) Grants(name string) bool { return c.uses[name]&usePresent != 0 }

// OnlyGrants reports whether the named file grants access and has no other use, so that it has no last good content.
func (c *Config) OnlyGrants(name string) bool { return c.uses[name] == usePresent }

// GrantingFiles returns the names for which Grants is true, sorted.
func (c *Config) GrantingFiles() []string { return keys(c.uses) }

// Withhold changes a result of ReadFiles as if every file that grants access had been emptied.
func (c *Config) Withhold(contents map[string][]byte) {
	for name := range c.uses {
		c.SetPresent(contents, name, nil)
	}
}

// SetPresent changes a result of ReadFiles as if a file had gone bad with the given content. It ignores a file that grants
// no access.
func (c *Config) SetPresent(contents map[string][]byte, name string, content []byte) {
	if !c.Grants(name) {
		return
	}
	if content == nil {
		content = []byte{}
	}
	contents[presentPrefix+name] = content
	mergePresent(contents, name, c.uses[name])
}

// grantingUses returns all uses of each file that grants access.
func grantingUses(groups []fileGroup) map[string]fileUse {
	all := map[string]fileUse{}
	for _, g := range groups {
		if g.use&usePresent != 0 {
			all[g.files[0].name] = usePresent
		}
	}
	for _, g := range groups {
		for _, f := range g.files {
			if g.use != usePresent && all[f.name] != 0 {
				all[f.name] = useBoth
			}
		}
	}
	return all
}

// Skips reports a bad part of the filter's file. The text is public, so it must not quote the file. err may be nil.
func (n Node) Skips(err error) {
	if n.doc != nil && n.doc.uses != nil {
		n.doc.uses.skipped = err
	}
}

// conditionLists returns the files that conditions name.
func (c *Config) conditionLists() (all []fileGroup) {
	uses, seen := map[string]fileUse{}, map[string]map[listKind]bool{}
	mayGrant, hasSubstrings := map[string]bool{}, map[string]bool{}
	addFile := func(f fileName, kind listKind, use fileUse) {
		if uses[f.name] == 0 {
			seen[f.name] = map[listKind]bool{}
		}
		if !seen[f.name][kind] {
			all = append(all, listGroup(f, kind, use))
		}
		uses[f.name], seen[f.name][kind] = uses[f.name]|use, true
	}
	for c := range c.allConditions {
		use := useBoth
		if c.OnlyGrants {
			use = usePresent
		}
		for _, n := range c.Client {
			if n.named != nil {
				addFile(*n.named, listOfNetworks, use)
				mayGrant[n.named.name] = mayGrant[n.named.name] || !c.opposite.OnlyGrants
			}
		}
		for _, f := range c.valueFiles {
			addFile(f, listOfValues, use)
			hasSubstrings[f.name] = hasSubstrings[f.name] || c.searchesFor(f.name)
		}
	}
	for i := range all {
		name := all[i].files[0].name
		all[i].use, all[i].mayGrant, all[i].hasSubstrings = uses[name], mayGrant[name], hasSubstrings[name]
	}
	return all
}

// clientFiles returns the files by which a listener verifies its clients, unless seen has that pair already.
func (v *validator) clientFiles(clientCA, clientCRL *string, seen map[[2]string]bool) []fileGroup {
	pair := [2]string{*clientCA, *clientCRL}
	if *clientCA == "" || seen[pair] {
		return nil
	}
	seen[pair] = true
	ca := v.fileAt(*clientCA, clientCA)
	all := []fileGroup{{files: []fileName{ca}, use: usePresent, check: checkCAs}}
	if *clientCRL == "" {
		return all
	}
	lists := revocationFiles{v.fileAt(*clientCRL, clientCRL), ca}
	return append(all, fileGroup{files: []fileName{lists.crl}, judge: lists.judgeLists})
}

// revocationFiles are client_crl and client_ca. They do not fall back together, or a CA could not be removed before its
// list.
type revocationFiles struct{ crl, ca fileName }

// judgeLists rejects damaged lists, and a foreign list that has taken the place of one in use.
func (f revocationFiles) judgeLists(o FileOptions, contents map[string][]byte) error {
	text, cas := textfile.Decode(contents[f.crl.name]), contents[Present(contents, f.ca.name)]
	if err := wholePEM(text); err != nil && bytes.Contains(text, []byte("-----BEGIN ")) {
		return f.crl.invalid("holds no complete revocation list: %v", err)
	}
	lists, err := certfile.ParseCRLs(text, cas)
	if err != nil {
		return f.crl.invalid("%v", err)
	}
	before, err := certfile.ParseCRLs(o.Known[f.crl.name], cas)
	if err != nil {
		return nil // no list is in use
	}
	if issuer := lists.Usurper(before); issuer != "" {
		return f.crl.invalid("has a revocation list from %s, which is not in client_ca, in place of one that is in use; "+
			"keep a list from each CA in the file", issuer)
	}
	return nil
}

// RevocationNotes returns a note for each file with a revocation list that no CA in client_ca has signed. The list of an
// intermediate CA is valid, but lbd cannot tell it from a wrong file.
func (c *Config) RevocationNotes(contents map[string][]byte) (all Errors) {
	seen := map[[2]string]bool{}
	for _, t := range c.verifications() {
		if t.ClientCRL == "" || seen[[2]string{t.ClientCRL, t.ClientCA}] {
			continue
		}
		seen[[2]string{t.ClientCRL, t.ClientCA}] = true
		cas := contents[Present(contents, t.ClientCA)]
		lists, err := certfile.ParseCRLs(contents[t.ClientCRL], cas)
		if err == nil && len(cas) > 0 && lists.UnknownIssuer != "" {
			all = append(all, &Error{Code: noteCode, File: t.ClientCRL,
				Message: "the revocation list from " + lists.UnknownIssuer + " applies only to clients that send this CA along",
				Hint:    "if that is your intermediate CA, add it to client_ca to end this note; otherwise check the file"})
		}
	}
	return all
}

// invalid returns an error about the content of the file.
func (f fileName) invalid(format string, args ...any) error {
	e := f.at
	e.Code, e.Message = CodeFileContent, f.title()+" "+fmt.Sprintf(format, args...)
	return Errors{&e}
}

// notePresent adds an entry for the present content of a file, before the file can fall back.
func (r *fileReader) notePresent(c *Config, name string) {
	switch err := r.failed[name]; {
	case err == nil && r.opts.Refused[name] != "":
		// The rest of the file applies, so a refused line is skipped like any other bad line.
		r.contents[presentPrefix+name], _ = c.WithoutNewAmbiguities(name, r.opts.Known[Present(r.opts.Known, name)], r.contents[name])
	case err == nil:
		r.contents[presentPrefix+name] = r.contents[name]
	case errors.Is(err, ErrSkipped):
	case r.opts.Known[name] != nil || r.opts.Starting:
		r.contents[presentPrefix+name] = []byte{}
	}
}

// checkPresent records the errors of a group that never falls back. It checks even an unchanged file, because that may
// have been in use with its errors.
func (r *fileReader) checkPresent(g *fileGroup) {
	f, first := g.files[0], len(r.errs)
	content := r.contents[presentPrefix+f.name]
	if err := r.failed[f.name]; err != nil && !errors.Is(err, ErrSkipped) {
		r.report(f, CodeFileRead, "cannot read %s: %s", f.title(), plainCause(err))
	} else if why := r.opts.Refused[f.name]; why != "" && g.list != 0 {
		r.report(f, CodeFileContent, "%s is not valid: %s", f.title(), why)
	} else if !r.isEmpty(f.name, content) {
		r.check(g, [][]byte{content})
	}
	for _, e := range r.errs[first:] {
		e.Skipped = true
	}
}

// isEmpty reports whether the present content of a file has only comments. It reads each file once.
func (r *fileReader) isEmpty(name string, content []byte) bool {
	if _, known := r.empty[name]; !known {
		r.empty[name] = netlist.IsEmpty(content)
	}
	return r.empty[name]
}

// mergePresent removes the entry that notePresent has added, unless the file has fallen back.
func mergePresent(contents map[string][]byte, name string, use fileUse) {
	present := contents[presentPrefix+name]
	if use == usePresent && present != nil {
		contents[name] = present
	}
	if contents[name] == nil || bytes.Equal(present, contents[name]) {
		delete(contents, presentPrefix+name)
	}
}
