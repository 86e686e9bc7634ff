package config

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/certfile"
	"github.com/cirque-lb/lb/internal/geoip"
	"github.com/cirque-lb/lb/internal/textfile"
)

// SystemCAs is a pseudo file name for the host's CA certificates, used in the map of a configuration's files. A pool
// uses these certificates if it sets `tls` without `ca`. No real file can have this name.
const SystemCAs = "\x00system-cas"

// IsPseudoFile reports whether a name in the map of a configuration's files is made up by lbd, as SystemCAs is.
func IsPseudoFile(name string) bool { return strings.HasPrefix(name, "\x00") }

// maxFiles bounds the total size of all files of a configuration, in bytes. The bound leaves room for 100 000 RSA
// certificates with their chains and keys.
const maxFiles = 640 << 20

// BuildTime returns how much to add to a timeout for building a configuration with this text and these files. The
// result is 50 times the CPU time that the build needs, so that the timeout also suffices on a busy host.
func BuildTime(text []byte, files map[string][]byte) time.Duration {
	const perTextByte, perFileByte = 30 * time.Microsecond, 10 * time.Microsecond
	total := time.Duration(len(text)) * perTextByte
	for name, content := range files {
		perByte := perFileByte
		if strings.HasSuffix(name, geoip.Suffix) { // it is only copied
			perByte /= 50
		}
		total += time.Duration(len(content)) * perByte
	}
	return total.Truncate(time.Second)
}

// fileGroup is a set of files that are used and checked together, such as a certificate and its key.
type fileGroup struct {
	files []fileName
	local bool // the files belong to the node, so a cluster does not share them
	list  listKind
	use   fileUse // zero stands for useLastGood; with another use, the group has one file
	// mayGrant is set for a list unless a client can only lose by being in it. It differs from use: a bad list of trusted
	// proxies keeps its last good content.
	mayGrant      bool
	hasSubstrings bool // the list is used with `contains`
	// check validates the contents. It returns the index of the faulty file with a code and a message, or an empty code
	// if all are valid. It is no closure, because checkKey identifies it by its address.
	check func(contents [][]byte) (at int, code, message string)
	// judge is an alternative to check(), and takes precedence if set. It returns complete errors, with their positions
	// in the document.
	judge func(o FileOptions, contents map[string][]byte) error
}

// fileName is a file name and the position of that name in the document.
type fileName struct {
	name    string
	at      Error   // only the position is set
	listUse fileUse // set if a filter uses the file as a list of networks
}

// fileAt pairs a file name with its position in the document. To find the position, it needs a pointer to the struct
// field into which the name was decoded.
func (v *validator) fileAt(name string, at any) fileName { return v.fileAtNode(name, v.places[at]) }

func (v *validator) fileAtNode(name string, place Node) fileName {
	if place.doc == nil {
		return fileName{name: name, at: Error{File: v.options.File}}
	}
	position := place.doc.errorNode(place.node, "", "", "")
	position.Excerpt = strings.Clone(position.Excerpt) // a reused piece must not keep the whole text of its generation
	return fileName{name: name, at: *position}
}

// files lists the files that the document names, with their checks.
func (v *validator) files() []fileGroup {
	all := append(v.traceFiles(), v.trusted(&v.config.Trusted)...)
	for i := range all {
		all[i].local = true
	}
	all = append(all, v.geoIP(&v.config.GeoIP)...)
	all = append(all, v.protect(&v.config.Protect)...)
	verifiers := map[[2]string]bool{} // many listeners may have the same files
	v.config.pieces = make(map[textDigest]*checkedPiece, len(v.pieces))
	for _, l := range v.config.Listeners {
		if l.ProxyProtocol != nil {
			all = append(all, v.proxyFiles(l.ProxyProtocol.From)...)
		}
		if l.TLS == nil {
			continue
		}
		for i := range l.TLS.Certificates {
			f := &l.TLS.Certificates[i]
			all = v.pieceFiles(all, f, func() []fileGroup { return v.certificateFiles(f) })
		}
		all = append(all, v.clientFiles(&l.TLS.ClientCA, &l.TLS.ClientCRL, verifiers)...)
		for _, name := range keys(l.TLS.Names) {
			if clients := l.TLS.Names[name]; clients != nil {
				all = append(all, v.clientFiles(&clients.ClientCA, &clients.ClientCRL, verifiers)...)
			}
		}
	}
	if ca := &v.config.ACME.CA; *ca != "" {
		all = append(all, fileGroup{files: []fileName{v.fileAt(*ca, ca)}, local: true, check: checkCAs})
	}
	all = append(all, v.config.conditionLists()...)
	judged := map[string]bool{} // many routes may have the same filter
	for f := range v.config.allFilters {
		if len(f.files) > 0 && !judged[f.Settings()] {
			judged[f.Settings()] = true
			all = append(all, f.fileGroups()...)
		}
	}
	all = append(all, v.config.responseFiles()...)
	for _, p := range v.config.Pools {
		all = v.pieceFiles(all, p, func() []fileGroup { return v.poolFiles(p) })
	}
	v.config.uses = grantingUses(all)
	return all
}

func (v *validator) certificateFiles(f *CertificateFiles) []fileGroup {
	if f.Directory != "" {
		return []fileGroup{{files: []fileName{v.fileAt(f.Directory, &f.Directory)}, check: checkListing}}
	}
	return v.pairFiles(&f.Cert, &f.Key, len(f.ACME) == 0)
}

func (v *validator) pairFiles(cert, key *string, used bool) []fileGroup {
	if !used {
		return nil
	}
	return []fileGroup{{files: []fileName{v.fileAt(*cert, cert), v.fileAt(*key, key)}, check: checkPair}}
}

func (v *validator) poolFiles(p *Pool) (all []fileGroup) {
	t := p.TLS
	switch {
	case t == nil:
		return nil
	case t.CA != "":
		all = append(all, fileGroup{files: []fileName{v.fileAt(t.CA, &t.CA)}, check: checkCAs})
	case !t.Insecure:
		all = append(all, fileGroup{files: []fileName{v.fileAt(SystemCAs, &p.TLS)}, local: true, check: checkCAs})
	}
	return append(all, v.pairFiles(&t.Cert, &t.Key, t.Cert != "")...)
}

// SharedFiles yields the names of the files that a cluster replicates with the shared configuration. A name may appear
// more than once. Files that belong to one node are left out: SystemCAs, and those named in the node's settings or the
// acme section.
//
// A certificate directory is followed by the certificates and keys inside it. Their names come from the directory's
// listing in the contents map.
func (c *Config) SharedFiles(contents map[string][]byte) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, g := range c.files {
			if g.local {
				continue
			}
			for _, f := range g.files {
				if !yield(f.name) {
					return
				}
			}
			if name := g.files[0].name; certfile.IsName(name) {
				for cert, key := range certfile.Pairs(name, contents[name]) {
					if !yield(cert) || !yield(key) {
						return
					}
				}
			}
		}
	}
}

// SharedFileGroups yields the names that SharedFiles(nil) yields, in the groups that must change together, such as a
// certificate with its key. A group may be repeated.
func (c *Config) SharedFileGroups(yield func([]string) bool) {
	for _, g := range c.files {
		if g.local {
			continue
		}
		var names []string
		for _, f := range g.files {
			names = append(names, f.name)
		}
		if !yield(slices.Compact(names)) { // a certificate may be in the same file as its key
			return
		}
	}
}

// NamesFilesLike reports whether two configurations name the same files, in the same groups.
func (c *Config) NamesFilesLike(other *Config) bool {
	return slices.EqualFunc(c.files, other.files, func(a, b fileGroup) bool {
		return a.use == b.use && slices.EqualFunc(a.files, b.files, func(x, y fileName) bool { return x.name == y.name })
	})
}

// fileGroups returns a group for each of the filter's lists of networks, and one for its other files.
func (f *FilterSpec) fileGroups() (all []fileGroup) {
	others := fileGroup{use: f.fileUse, judge: f.judgeFiles}
	for _, file := range f.files {
		if file.listUse != 0 {
			all = append(all, listGroup(file, listOfNetworks, file.listUse))
		} else {
			others.files = append(others.files, file)
		}
	}
	if others.files != nil {
		all = append(all, others)
	}
	return all
}

// judgeFiles lets the filter check its files.
func (f FilterSpec) judgeFiles(o FileOptions, contents map[string][]byte) error {
	check := o.Filters[f.Name]
	if check == nil {
		return nil
	}
	used := &uses{contents: contents, parsed: o.parsed}
	err := check(f.Node.through(used))
	if err == nil && used.skipped != nil {
		return f.files[0].invalid("is not valid: %v", used.skipped)
	}
	var many Errors
	if err == nil || errors.As(err, &many) && many.placed() {
		return err
	}
	at := f.files[0].at
	at.Code, at.Message = CodeFileContent, fmt.Sprintf("filter %s: %s", f.Name, plainMessage(err))
	return Errors{&at}
}

// checkPair checks a certificate, optionally with its chain, and its key.
func checkPair(contents [][]byte) (at int, code, message string) {
	contents = [][]byte{textfile.Decode(contents[0]), textfile.Decode(contents[1])}
	for i, holds := range []string{"certificate", "private key"} {
		if err := wholePEM(contents[i]); err != nil {
			return i, CodeFileContent, fmt.Sprintf("holds no complete %s: %v", holds, err)
		}
	}
	if bytes.Equal(contents[0], contents[1]) && !bytes.Contains(contents[1], []byte("PRIVATE KEY-----")) {
		return 1, CodeFileContent, "holds no private key: append it, or set key to its file (in a directory: NAME.key)"
	}
	if bytes.Contains(contents[0], trustedBlock) {
		return 0, CodeFileContent, trustedProblem
	}
	_, err := tls.X509KeyPair(contents[0], contents[1])
	if err == nil {
		return 0, "", ""
	}
	text := strings.TrimPrefix(strings.TrimPrefix(err.Error(), "tls: "), "x509: ")
	switch mismatch := strings.Contains(text, "does not match"); {
	case bytes.Contains(contents[1], []byte("BEGIN ENCRYPTED PRIVATE KEY")) ||
		bytes.Contains(contents[1], []byte("Proc-Type: 4,ENCRYPTED")):
		return 1, CodeFileContent, "holds an encrypted key, and lbd takes no passphrase: decrypt it with openssl pkey -in FILE -out NEW"
	case mismatch && fitsLaterCertificate(contents[0], contents[1]):
		return 0, CodeFileContent, "has its chain in the wrong order: put the certificate that matches the key first, then its issuers"
	case mismatch:
		return 1, CodeFilePair, "is not the key of the certificate beside it"
	case strings.Contains(text, "key input") || strings.Contains(text, "private key") && !strings.Contains(text, "certificate input"):
		return 1, CodeFileContent, "holds no private key: " + text
	}
	return 0, CodeFileContent, "holds no certificate: " + text
}

// maxChain bounds the certificates that fitsLaterCertificate tries.
const maxChain = 10

// fitsLaterCertificate reports whether the key matches the chain's second certificate, or a later one.
func fitsLaterCertificate(chain, key []byte) bool {
	for range maxChain {
		_, chain = pem.Decode(chain)
		if _, err := tls.X509KeyPair(chain, key); err == nil {
			return true
		}
	}
	return false
}

// trustedBlock is the PEM header of a certificate in OpenSSL's "trusted" format. crypto/tls skips such certificates.
var trustedBlock = []byte("-----BEGIN TRUSTED CERTIFICATE")

const trustedProblem = "holds a TRUSTED CERTIFICATE, a format of OpenSSL: convert it with openssl x509 -in FILE -out NEW"

// checkCAs checks that a file has certificates.
func checkCAs(contents [][]byte) (at int, code, message string) {
	text := textfile.Decode(contents[0])
	if err := wholePEM(text); err != nil {
		return 0, CodeFileContent, fmt.Sprintf("holds no certificate: %v", err)
	}
	switch {
	case x509.NewCertPool().AppendCertsFromPEM(text):
		return 0, "", ""
	case bytes.Contains(text, trustedBlock):
		return 0, CodeFileContent, trustedProblem
	}
	return 0, CodeFileContent, "holds no certificate"
}

func checkListing(contents [][]byte) (at int, code, message string) {
	if certfile.IsEmpty(contents[0]) {
		return 0, CodeFileContent, "holds no certificate"
	}
	return 0, "", ""
}

// wholePEM returns an error if a PEM block is damaged or cut short, for example because the file is still being
// written. PEM parsers silently skip such a block, so without this check a chain could lose its intermediate CA.
func wholePEM(text []byte) error {
	block, rest := pem.Decode(text)
	switch {
	case bytes.Contains(text, []byte("\ufeff-----BEGIN ")): // cat has joined files that began with a mark
		return errors.New("a byte order mark (BOM) precedes a PEM block; remove it")
	case bytes.Contains(text, []byte("----------BEGIN ")):
		return errors.New("two PEM blocks share a line; put a line break before -----BEGIN")
	case block == nil && len(text) > 1 && text[0] == 0x30 && text[1] >= 0x77:
		// The text looks like binary ASN.1: a SEQUENCE tag (0x30), followed by a length large enough for a key.
		return errors.New("it is in DER or PKCS #12; convert it to PEM with openssl")
	}
	if block == nil {
		if bytes.Contains(text, []byte("-----BEGIN ")) {
			return errors.New("a PEM block in it is incomplete")
		}
		return errors.New("it contains no PEM block")
	}
	blocks := 0
	for ; block != nil; blocks++ {
		block, rest = pem.Decode(rest)
	}
	if bytes.Contains(rest, []byte("-----BEGIN ")) {
		return errors.New("its last PEM block is incomplete")
	}
	if begun := bytes.Count(text, []byte("\n-----BEGIN ")); begun > blocks ||
		begun == blocks && bytes.HasPrefix(text, []byte("-----BEGIN ")) {
		return errors.New("a PEM block in it is incomplete")
	}
	return nil
}

// ErrSkipped is returned by FileOptions.Read to omit a file, and the checks that need it.
var ErrSkipped = errors.New("the file is skipped")

// FileOptions configures ReadFiles.
type FileOptions struct {
	// Read returns the content of a file, given its name in the document or SystemCAs. For a name that ends with a
	// slash, it returns the result of certfile.List.
	Read func(name string) ([]byte, error)
	// Known holds contents that passed the checks before, such as those in use. Unchanged files are not checked again.
	Known map[string][]byte
	// Starting makes a missing file that only grants access count as empty, even if it is not in Known. Otherwise such
	// a file is left out, because its name is new and probably mistyped.
	Starting bool
	// Refused lists files whose new contents must be treated as invalid. It maps each file name to the reason.
	Refused map[string]string
	// Filters is used to check the files that are named in filter settings. Pass the same map as Options.Filters.
	Filters map[string]func(Node) error

	parsed ParsedFiles
}

// ReadFiles reads and checks every file that the document names. Any error is of type Errors, and lists all problems
// with their positions.
//
// The returned contents are consistent even after an error. A bad file falls back to its old content in o.Known, or is
// left out if it has none. Related files fall back together, such as a certificate and its key. A file that grants
// access does not fall back; see Present.
func (c *Config) ReadFiles(o FileOptions) (map[string][]byte, error) {
	o.parsed = ParsedFiles{}
	r := fileReader{
		opts: o, contents: make(map[string][]byte, len(o.Known)), failed: map[string]error{}, undone: map[string]bool{},
		passed: map[checkKey]bool{}, empty: map[string]bool{},
	}
	good := make([]*fileGroup, 0, len(c.files))
	for i := range c.files {
		for _, f := range c.files[i].files {
			r.read(f.name)
		}
		if c.files[i].use != usePresent {
			good = append(append(good, &c.files[i]), r.readDirectory(c.files[i].files[0])...)
		}
	}
	for name := range c.uses {
		r.notePresent(c, name)
	}
	// Groups can share files. When one group reverts a file to its known content, another group that passed with the
	// new content must be checked again.
	for suspects := good; len(suspects) > 0; {
		wrong := map[*fileGroup]bool{}
		for _, g := range suspects {
			if !r.right(g, true) {
				wrong[g] = true
			}
		}
		good = slices.DeleteFunc(good, func(g *fileGroup) bool { return wrong[g] })
		clear(r.undone)
		clear(r.passed)
		for g := range wrong {
			r.undo(g)
		}
		suspects = nil
		for _, g := range good {
			if slices.ContainsFunc(g.files, func(f fileName) bool { return r.undone[f.name] }) {
				suspects = append(suspects, g)
			}
		}
	}
	for i := range c.files {
		if c.files[i].use == usePresent {
			r.checkPresent(&c.files[i])
		}
	}
	for name, use := range c.uses {
		mergePresent(r.contents, name, use)
	}
	return r.contents, c.Conceal(r.errs).sorted()
}

// CheckKeyFile reads cluster.key_file, if one is configured, and validates its content with parse(). ReadFiles omits
// this file, because workers must not get the cluster keys. Any error is of type Errors, and points to the setting in
// the document.
func (c *Config) CheckKeyFile(read func(name string) ([]byte, error), parse func(content []byte) error) error {
	if c.keyFile.name == "" {
		return nil
	}
	e := c.keyFile.at
	text, err := read(c.keyFile.name)
	if errors.Is(err, ErrSkipped) {
		return nil
	}
	if err != nil {
		e.Code, e.Message = CodeFileRead, fmt.Sprintf("cannot read %s: %s", c.keyFile.name, plainCause(err))
		return c.Conceal(Errors{&e})
	}
	if err := parse(textfile.Decode(text)); err != nil {
		e.Code, e.Message = CodeFileContent, fmt.Sprintf("%s holds no valid keys: %v", c.keyFile.name, err)
		return c.Conceal(Errors{&e})
	}
	return nil
}

// HasFiles reports whether contents holds every file that the document names.
func (c *Config) HasFiles(contents map[string][]byte) bool {
	for i := range c.files {
		for _, f := range c.files[i].files {
			if contents[f.name] == nil {
				return false
			}
		}
	}
	return true
}

// fileReader holds the state of one call of ReadFiles.
type fileReader struct {
	opts     FileOptions
	contents map[string][]byte
	failed   map[string]error  // read errors, by file name
	undone   map[string]bool   // files that were reverted to their known content in this round
	passed   map[checkKey]bool // the checks that the files in contents have passed
	empty    map[string]bool   // see isEmpty
	total    int
	errs     Errors
}

// checkKey identifies a check of a group, which many pools or listeners may have in common.
type checkKey struct {
	check       uintptr
	first, last string
	use         fileUse
}

func (r *fileReader) read(name string) {
	if r.contents[name] != nil || r.failed[name] != nil {
		return
	}
	text, err := r.opts.Read(name)
	r.total += len(text)
	if err == nil && r.total > maxFiles {
		err = fmt.Errorf("the files of this configuration total more than %d bytes", maxFiles)
	}
	if err != nil {
		r.failed[name] = err
		return
	}
	if known := r.opts.Known[name]; known != nil && bytes.Equal(known, text) {
		r.contents[name] = known // share the known slice, which makes later comparisons with it fast
		return
	}
	r.contents[name] = append(make([]byte, 0, len(text)), text...) // a copy that is non-nil even for an empty file
}

// readDirectory reads the certificates in a directory whose listing has been read. It returns nil if f is not a
// directory.
func (r *fileReader) readDirectory(f fileName) (groups []*fileGroup) {
	if !certfile.IsName(f.name) {
		return nil
	}
	pair := func(cert, key string) *fileGroup {
		r.read(cert)
		r.read(key)
		return &fileGroup{files: []fileName{{name: cert, at: f.at}, {name: key, at: f.at}}, check: checkPair}
	}
	listing := r.opts.Known[f.name]
	// Use the new listing only if it has certificates. An empty one fails its check later, and ReadFiles then restores
	// the old listing in r.contents too.
	if now := r.contents[f.name]; !certfile.IsEmpty(now) {
		listing = certfile.KeepKeys(f.name, now, listing, func(cert, key string) bool { return r.right(pair(cert, key), false) })
		r.contents[f.name] = listing
	}
	for cert, key := range certfile.Pairs(f.name, listing) {
		groups = append(groups, pair(cert, key))
	}
	return groups
}

// right reports whether a group of files is valid, and records any errors. Pass true for wasGroup if these files have
// been checked together before. The check is then skipped if none of them has changed.
func (r *fileReader) right(g *fileGroup, wasGroup bool) bool {
	ok, same := true, wasGroup
	contents := make([][]byte, len(g.files))
	for i, f := range g.files {
		if err := r.failed[f.name]; err != nil && !errors.Is(err, ErrSkipped) {
			r.report(f, CodeFileRead, "cannot read %s: %s", f.title(), plainCause(err))
			ok = false
		}
		known, had := r.opts.Known[f.name]
		contents[i] = r.contents[f.name]
		if why := r.opts.Refused[f.name]; why != "" && contents[i] != nil && !bytes.Equal(contents[i], known) {
			r.report(f, CodeFileContent, "%s is rejected: %s", f.title(), why)
			ok = false
		}
		ok = ok && contents[i] != nil // nil if the file was reverted and had no known content
		same = same && had && bytes.Equal(contents[i], known)
	}
	return ok && (same || r.check(g, contents))
}

// check reports whether the contents of a group are valid, and records any errors.
func (r *fileReader) check(g *fileGroup, contents [][]byte) bool {
	if g.judge != nil {
		err := g.judge(r.opts, r.contents)
		var many Errors
		errors.As(err, &many)
		r.errs = append(r.errs, many...)
		return err == nil
	}
	key := checkKey{reflect.ValueOf(g.check).Pointer(), g.files[0].name, g.files[len(g.files)-1].name, g.use}
	if r.passed[key] {
		return true
	}
	at, code, message := g.check(contents)
	r.passed[key] = code == ""
	if code != "" {
		r.report(g.files[at], code, "%s %s", g.files[at].title(), message)
	}
	return code == ""
}

// undo reverts the files of a group to their known contents.
func (r *fileReader) undo(g *fileGroup) {
	for _, f := range g.files {
		r.undone[f.name] = true
		if known, had := r.opts.Known[f.name]; had {
			r.contents[f.name] = known
			delete(r.failed, f.name)
		} else {
			delete(r.contents, f.name)
		}
	}
}

func (r *fileReader) report(f fileName, code, format string, args ...any) {
	if len(r.errs) < maxErrors {
		e := f.at
		e.Code, e.Message = code, fmt.Sprintf(format, args...)
		r.errs = append(r.errs, &e)
	}
}

// title is the file's name in messages.
func (f fileName) title() string { return FileTitle(f.name) }

// plainCause returns the text of a read error without the path, because the surrounding message already names the file.
func plainCause(err error) string {
	var e *fs.PathError
	if errors.As(err, &e) {
		return e.Err.Error()
	}
	return err.Error()
}
