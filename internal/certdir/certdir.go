// Package certdir finds the certificates in a directory, and their keys.
//
// The result is a text, the listing. It stands for the directory among the files of a configuration, so a new
// certificate is a changed file, and workers need no access to the directory.
package certdir

import (
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// maxPairs is the bound of a listener's list of certificates.
const maxPairs = 100_000

var (
	keySuffixes = []string{".key", "-key.pem", ".key.pem"}
	// otherSuffixes are those of files that tools and editors leave beside certificates.
	otherSuffixes = []string{".ocsp", ".issuer", ".issuer.crt", ".sctl", ".csr", ".json", ".tmp", ".bak", ".old", "~", "README"}
)

// Name returns the name of a directory among files. It ends with a slash, as that of no file does.
func Name(directory string) string { return strings.TrimRight(directory, "/") + "/" }

// IsName reports whether name is a result of Name.
func IsName(name string) bool { return strings.HasSuffix(name, "/") }

// List returns the listing of a directory, in the order of names. It follows symbolic links, and omits hidden entries.
//
// Each file is a certificate, unless it has the suffix of a key or of a known other file. The key of a.pem is a.pem.key,
// a.key, a-key.pem or a.key.pem, or else in a.pem itself. A subdirectory counts if it has a fullchain.pem, as those of
// certbot do. It fails if the directory cannot be read, or has more than 100 000 certificates.
func List(directory string) ([]byte, error) {
	entries, err := os.ReadDir(directory)
	if err != nil {
		return nil, err
	}
	names := make(map[string]bool, len(entries))
	for _, e := range entries {
		names[e.Name()] = true
	}
	listing, count := []byte{}, 0
	for _, e := range entries {
		cert := e.Name()
		hasSuffix := func(suffix string) bool { return strings.HasSuffix(cert, suffix) }
		if cert[0] == '.' || slices.ContainsFunc(keySuffixes, hasSuffix) || slices.ContainsFunc(otherSuffixes, hasSuffix) {
			continue
		}
		key := keyOf(cert, names)
		if !e.Type().IsRegular() && isDirectory(filepath.Join(directory, cert)) {
			cert, key = cert+"/fullchain.pem", cert+"/privkey.pem"
			if _, err := os.Lstat(filepath.Join(directory, cert)); os.IsNotExist(err) {
				continue
			}
		}
		if count++; count > maxPairs {
			return nil, fmt.Errorf("it has more than %d certificates", maxPairs)
		}
		listing = fmt.Appendf(listing, "%s\x00%s\x00", cert, key)
	}
	return listing, nil
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func keyOf(cert string, names map[string]bool) string {
	for _, stem := range []string{cert, strings.TrimSuffix(cert, filepath.Ext(cert))} {
		for _, suffix := range keySuffixes {
			if names[stem+suffix] {
				return stem + suffix
			}
		}
	}
	return cert
}

// Pairs returns the file names of each certificate and its key in a listing. name is a result of Name.
func Pairs(name string, listing []byte) iter.Seq2[string, string] {
	return func(yield func(cert, key string) bool) {
		for files := strings.Split(string(listing), "\x00"); len(files) > 2; files = files[2:] {
			if !yield(name+files[0], name+files[1]) {
				return
			}
		}
	}
}
