package node

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"fmt"
	"maps"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/config"
)

// knownFile has what the next configuration need not compute again while a file is unchanged.
type knownFile struct {
	content []byte
	digest  [sha256.Size]byte // of name and content
	leaf    *api.Certificate  // its first certificate, or nil
}

// stableAfter is the age from which the stamp of a file identifies its content. Until then, another write
// may get the same time.
const stableAfter = 2 * time.Second

// withFiles returns r with the contents of its files. It reads those that have changed since last. For an
// unreadable file it uses the content of last. The error reports all unreadable files.
func (lc *Lifecycle) withFiles(r, last running) (running, error) {
	read, stable := Reader(r.file), time.Now().Add(-stableAfter).Unix()
	fresh := map[string][]byte{}
	r.stamps, r.filesRead = make(map[string]stamp, len(last.stamps)), true
	forbidden := map[string]bool{}
	if r.onlySent && len(last.onDisk) == 0 {
		for name := range r.listed.SharedFiles(nil) {
			forbidden[name] = true
		}
	}
	contents, err := r.listed.ReadFiles(config.FileOptions{Known: last.contents, Filters: lc.state.filters, Read: func(name string) ([]byte, error) {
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
	return lc.withContents(r, last, contents), err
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
	}
	return f
}
