package certfile

import (
	"bytes"
	"fmt"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// This file finds the certificates in a directory, and their keys.
//
// The file names are encoded in a text called the listing. A configuration treats the directory as a file whose content
// is that listing. So adding a certificate looks like a change to a file, and workers need no access to the directory.
//
// For example, "a.pem\x00a.key\x00new/" lists the certificate a.pem with its key a.key. Subdirectories without a
// certificate, here new/, come at the end.

// maxPairs limits the certificates in a directory. A listener's list of certificates has the same limit.
const maxPairs = 100_000

var (
	keySuffixes = []string{".key", "-key.pem", ".key.pem"}
	// otherSuffixes identifies the files that tools and editors leave beside certificates. List skips these files.
	otherSuffixes = []string{".ocsp", ".issuer", ".issuer.crt", ".sctl", ".csr", ".json", ".tmp", ".bak", ".old", "~", "README"}
	// otherNames lists files that usually are not server certificates, such as the ca.crt in a Kubernetes Secret. They
	// are skipped unless they have a separate key file.
	otherNames = []string{"ca.crt", "dhparam.pem", "dhparams.pem"}
	// layouts lists the file names that certbot and Kubernetes use for a certificate and its key in a subdirectory.
	layouts = [][2]string{{"fullchain.pem", "privkey.pem"}, {"tls.crt", "tls.key"}}
)

// Name returns the name under which a directory appears among a configuration's files. The name ends with a slash, so
// it cannot be mistaken for a regular file's name.
func Name(directory string) string { return strings.TrimRight(directory, "/") + "/" }

// IsName reports whether one of a configuration's file names stands for a directory, that is, ends with a slash.
func IsName(name string) bool { return strings.HasSuffix(name, "/") }

// List returns the listing of a directory, in the order of names. It follows symbolic links, and omits hidden entries.
//
// Every file counts as a certificate, unless its suffix marks it as a key or is in otherSuffixes. The key for a.pem is
// in a.pem.key, a.key, a-key.pem or a.key.pem, or else in a.pem itself. A subdirectory is included if it contains
// fullchain.pem or tls.crt. List fails if the directory cannot be read, or has more than 100 000 certificates.
func List(directory string) ([]byte, error) {
	entries, err := os.ReadDir(directory)
	if err != nil {
		return nil, err
	}
	names := make(map[string]bool, len(entries))
	for _, e := range entries {
		names[e.Name()] = true
	}
	listing, vacant, count := []byte{}, []byte{}, 0
	for _, e := range entries {
		cert := e.Name()
		hasSuffix := func(suffix string) bool { return strings.HasSuffix(cert, suffix) }
		if cert[0] == '.' || slices.ContainsFunc(keySuffixes, hasSuffix) || slices.ContainsFunc(otherSuffixes, hasSuffix) {
			continue
		}
		key := keyOf(cert, names)
		if key == cert && slices.Contains(otherNames, cert) {
			continue
		}
		if !e.Type().IsRegular() && isDirectory(filepath.Join(directory, cert)) {
			cert, key = pairIn(directory, e.Name())
			if cert == "" {
				vacant = append(vacant, Name(e.Name())...)
				continue
			}
		}
		count++
		if count > maxPairs {
			return nil, fmt.Errorf("it has more than %d certificates", maxPairs)
		}
		listing = appendPair(listing, cert, key)
	}
	return append(listing, vacant...), nil
}

func appendPair(listing []byte, cert, key string) []byte {
	return fmt.Appendf(listing, "%s\x00%s\x00", cert, key)
}

// pairIn returns the certificate and the key in a subdirectory, or empty names.
func pairIn(directory, sub string) (cert, key string) {
	for _, l := range layouts {
		if _, err := os.Lstat(filepath.Join(directory, sub, l[0])); !os.IsNotExist(err) {
			return sub + "/" + l[0], sub + "/" + l[1]
		}
	}
	return "", ""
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

// Pairs yields the paths of each certificate and its key in a listing. Pass Name(directory) as the first argument.
func Pairs(name string, listing []byte) iter.Seq2[string, string] {
	return func(yield func(cert, key string) bool) {
		for files := strings.Split(string(listing), "\x00"); len(files) > 2; files = files[2:] {
			if !yield(name+files[0], name+files[1]) {
				return
			}
		}
	}
}

// IsEmpty reports whether a listing has no certificate.
func IsEmpty(listing []byte) bool { return bytes.IndexByte(listing, 0) < 0 }

// Vacant returns the subdirectories that hold no certificate. Pass Name(directory) as the first argument.
//
// A caller that watches for new certificates must watch these subdirectories too, because creating a file there does
// not modify the parent directory.
func Vacant(name string, listing []byte) (all []string) {
	for sub := range strings.FieldsFuncSeq(string(vacantPart(listing)), func(r rune) bool { return r == '/' }) {
		all = append(all, name+sub)
	}
	return all
}

func vacantPart(listing []byte) []byte { return listing[bytes.LastIndexByte(listing, 0)+1:] }

// KeepKeys returns the new listing, corrected so that a stray key file cannot displace the key in use. For example,
// a.pem was paired with a.key, and the new listing pairs it with a.pem.key. KeepKeys then calls fits(cert, key) with
// the paths of the new pair. If that returns false, a.pem stays paired with a.key.
func KeepKeys(name string, listing, previous []byte, fits func(cert, key string) bool) []byte {
	if len(previous) == 0 || bytes.Equal(listing, previous) {
		return listing
	}
	keys, kept := maps.Collect(Pairs("", previous)), []byte{}
	for cert, key := range Pairs("", listing) {
		if old, had := keys[cert]; had && old != key && !fits(name+cert, name+key) {
			key = old
		}
		kept = appendPair(kept, cert, key)
	}
	return append(kept, vacantPart(listing)...)
}
