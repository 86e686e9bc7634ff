package node

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
)

// knownFile has what the next configuration need not compute again while a file is unchanged.
type knownFile struct {
	content     []byte
	digest      [sha256.Size]byte // of name and content
	leaf        *api.Certificate  // its first certificate, or nil
	serverNames []string          // for which the workers select that certificate
}

// stableAfter is the age from which the stamp of a file identifies its content. Until then, another write
// may get the same time.
const stableAfter = 2 * time.Second

// withFiles returns r with the contents of its files. A file that cannot be read, is invalid or would do harm keeps the
// content that it has in last, and badFiles says why. refused reports the last case, whose verdict can change with time.
func (lc *Lifecycle) withFiles(r, last running) (_ running, refused bool) {
	then := lc.readFiles(r, last, nil)
	if then.files == last.files {
		return then, false
	}
	if harmful := harmfulFiles(last, then, lc.now()); len(harmful) > 0 {
		maps.DeleteFunc(harmful, func(name, _ string) bool { return last.contents[name] == nil }) // there is nothing to keep
		if kept := lc.readFiles(r, last, harmful); kept.listed.HasFiles(kept.contents) {
			return kept, len(harmful) > 0
		}
	}
	return then, false
}

// readFiles is withFiles for a given set of refused files. It reads only the files that have changed since last.
func (lc *Lifecycle) readFiles(r, last running, refused map[string]string) running {
	read, stable := Reader(r.file), time.Now().Add(-stableAfter).Unix()
	fresh := map[string][]byte{}
	r.stamps, r.filesRead = make(map[string]stamp, len(last.stamps)), true
	forbidden := map[string]bool{}
	if r.onlySent && len(last.onDisk) == 0 {
		for name := range r.listed.SharedFiles(nil) {
			forbidden[name] = true
		}
	}
	contents, err := r.listed.ReadFiles(config.FileOptions{Known: last.contents, Refused: refused, Filters: lc.origin.Filters, Read: func(name string) ([]byte, error) {
		switch f, shared := r.sharedFile(name); {
		case shared && len(f.Content) > maxFile && !certfile.IsName(name):
			return nil, fmt.Errorf("the file has more than %d bytes", maxFile)
		case shared:
			for cert, key := range certfile.Pairs(name, listingOf(name, f)) {
				forbidden[cert], forbidden[key] = forbidden[name], forbidden[name]
			}
			return f.Content, nil
		case forbidden[name]:
			return nil, errNotSent
		}
		s := stampOf(PathOf(r.file, name))
		// The files of /proc have no size, and a listing also depends on subdirectories.
		if s.size > 0 && s.changed.Sec < stable && !certfile.IsName(name) {
			if r.stamps[name] = s; s == last.stamps[name] {
				return last.contents[name], nil
			}
		}
		text, err := read(name)
		fresh[name] = text
		return text, err
	}})
	for name, text := range fresh {
		if text == nil || !bytes.Equal(text, contents[name]) { // the workers keep the previous content
			delete(r.stamps, name)
		}
	}
	r.badFiles = err
	return lc.withContents(r, last, contents)
}

// canDoWithout reports whether an edit may proceed although r has bad files. That is so if they are on this node's disk and
// have a previous content, because a failed download must not block other edits. What a client has sent must be in force.
func (r running) canDoWithout(last running) bool {
	if !r.listed.HasFiles(r.contents) {
		return false
	}
	if r.owner == datadir.OwnedFile {
		return last.owner == datadir.OwnedFile
	}
	for name := range r.listed.SharedFiles(r.contents) {
		f, shared := r.sharedFile(name)
		_, onDisk := slices.BinarySearch(last.onDisk, name)
		if shared && (r.contents[name] == nil || !bytes.Equal(f.Content, r.contents[name])) || !shared && !onDisk {
			return false
		}
	}
	return true
}

// listingOf returns the content of a directory, and nil for a file.
func listingOf(name string, f api.File) []byte {
	if certfile.IsName(name) {
		return f.Content
	}
	return nil
}

// withFilesOf is withFiles for a configuration that names the same files as last. It leaves changed ones to runFiles.
func (lc *Lifecycle) withFilesOf(r, last running) running {
	contents := maps.Clone(last.contents)
	maps.DeleteFunc(contents, func(name string, _ []byte) bool { return config.IsObtained(name) })
	r.stamps = last.stamps
	return lc.withContents(r, last, contents)
}

// withContents returns r with the contents of files, and with the certificates from a CA.
func (lc *Lifecycle) withContents(r, last running, contents map[string][]byte) running {
	if lc.issuer != nil {
		maps.Copy(contents, lc.issuer.Files(r.listed))
	}
	return r.withContents(last, contents)
}

// withContents derives all that depends on the contents of the files. It takes from last what is unchanged.
func (r running) withContents(last running, contents map[string][]byte) running {
	r.contents, r.known = contents, make(map[string]*knownFile, len(contents))
	var sum [sha256.Size]byte // independent of the order
	for name, content := range contents {
		f := last.known[name]
		if f == nil || !bytes.Equal(f.content, content) {
			f = newKnownFile(name, content)
		}
		r.known[name] = f
		subtle.XORBytes(sum[:], sum[:], f.digest[:])
	}
	r.files = hex.EncodeToString(sum[:])
	_, lists := r.listed.Protect.Blocks()
	r.blocked, _ = last.blocked.Of(lists, contents) // ReadFiles has reported missing and invalid ones
	r.onDisk = r.filesOnDisk()
	r.parts = r.ownParts(last)
	r.pairs = certificates(r.listed, r.contents, r.known, len(last.pairs))
	r.uncertified = r.uncertifiedHosts()
	return r
}

func digestOf(name string, content []byte) [sha256.Size]byte {
	h := sha256.New()
	fmt.Fprintf(h, "%q", name)
	h.Write(content)
	return [sha256.Size]byte(h.Sum(nil))
}

func newKnownFile(name string, content []byte) *knownFile {
	f := &knownFile{content: content, digest: digestOf(name, content)}
	if leaf := leafOf(content); leaf != nil {
		f.leaf = described(leaf, name)
		f.serverNames = f.leaf.Names
		if len(leaf.DNSNames) == 0 {
			f.serverNames = append([]string{leaf.Subject.CommonName}, f.leaf.Names...)
		}
	}
	return f
}
