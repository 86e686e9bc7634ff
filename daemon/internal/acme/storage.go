package acme

import (
	"bytes"
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/atomicfile"
)

// Record is one value that is replicated to all nodes of a cluster. The value is an account, the state of an order, or
// a certificate with its key.
type Record struct {
	Name string `json:"name"` // account/ID, order/ID or certificate/ID
	// Rank resolves conflicts between versions of a record. The version with the higher rank wins on every node.
	Rank    uint64          `json:"rank"`
	Expires time.Time       `json:"expires"` // nodes remove the record after this time
	Body    json.RawMessage `json:"body"`
}

func (r Record) compare(o Record) int {
	return cmp.Or(cmp.Compare(r.Rank, o.Rank), bytes.Compare(r.Body, o.Body))
}

// Storage holds a node's records, in memory and on disk. In a cluster the files are encrypted.
type Storage struct {
	dir     string
	secrets func() [][]byte // the first secret encrypts, and all decrypt; without secrets, files are not encrypted

	mu      sync.Mutex // guards the fields below, and is held while records are written
	records index
	swept   time.Time // when Storage.maintain last looked for expired records
	secret  []byte    // the secret with which the files are encrypted, or nil
	// stale lists the records whose files are missing, outdated or encrypted with a different secret.
	stale   map[string]bool
	failure error // the error from the last write, or nil
}

// OpenStore reads the records in a directory. It renames each unreadable file to *.corrupt, and returns a warning for
// it.
func OpenStore(dir string, secrets func() [][]byte) (s *Storage, warnings []string) {
	s = &Storage{dir: dir, secrets: secrets, stale: map[string]bool{}}
	keys := secrets()
	s.secret = firstOf(keys)
	files, _ := filepath.Glob(filepath.Join(dir, "*.json"))
	for _, path := range files {
		if err := s.load(path, keys); err != nil {
			warnings = append(warnings, fmt.Sprintf("read %s: %v; lbd gets the record from another node, or a new certificate", path, err))
			_ = os.Rename(path, path+".corrupt") // if this fails, the next start just warns again
		}
	}
	return s, warnings
}

func (s *Storage) load(path string, keys [][]byte) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	r, err := openRecord(text, keys[:min(len(keys), 1)])
	stale := s.secret != nil && !bytes.HasPrefix(text, []byte(`{"sealed"`))
	if errors.Is(err, errSecret) {
		r, err = openRecord(text, keys)
		stale = true
	}
	if err != nil {
		return err
	}
	s.records.set(r.Name, newEntry(r))
	if stale {
		s.stale[r.Name] = true
	}
	return nil
}

// List returns all records, sorted by name.
func (s *Storage) List() []Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := []Record{}
	for e := range s.records.all() {
		all = append(all, e.Record)
	}
	slices.SortFunc(all, func(a, b Record) int { return strings.Compare(a.Name, b.Name) })
	return all
}

func (s *Storage) versions() versions {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records.versions
}

// accountResumes returns the latest order.AccountResumes for a CA.
func (s *Storage) accountResumes(directory string) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.records.resumes[directory]
}

// takeChanged returns the IDs whose records have changed since the last call.
func (s *Storage) takeChanged() map[string]bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	ids := s.records.changed
	s.records.changed = nil
	return ids
}

func (s *Storage) digests() (d digests) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sum := range &s.records.sums {
		d.All += sum
	}
	for _, e := range s.records.active {
		d.Active += e.hash
	}
	return d
}

// active returns the orders in progress. Do not modify them.
func (s *Storage) active() []*entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.records.active))
}

// where returns the entries that meet a condition. Do not modify them.
func (s *Storage) where(meets func(*entry) bool) (all []*entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := range s.records.all() {
		if meets(e) {
			all = append(all, e)
		}
	}
	return all
}

// Put saves a record, unless the storage has a version with a higher rank. Put reports whether the storage changed.
// After an error the storage is unchanged.
func (s *Storage) Put(r Record) (changed bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lacks(r) {
		return false, nil
	}
	if err := s.write(r); err != nil {
		return false, err
	}
	s.records.set(r.Name, newEntry(r))
	return true, nil
}

// accept is like Put, for records from another node. It stores the records in memory at once, and Storage.maintain
// saves them later. That way the workers get the records even if the disk is slow or full.
func (s *Storage) accept(records []Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		if s.lacks(r) {
			s.records.set(r.Name, newEntry(r))
			s.stale[r.Name] = true
		}
	}
}

func (s *Storage) lacks(r Record) bool {
	old := s.records.get(r.Name)
	return old == nil || r.compare(old.Record) > 0
}

// unwritable returns an error for as long as records cannot be written to disk.
func (s *Storage) unwritable() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// Restore adds the records from a backup, except where the storage has a higher-ranked version. If check is set, the
// records are only validated.
func (s *Storage) Restore(records []Record, check bool) error {
	for _, r := range records {
		if err := r.valid(); err != nil {
			return err
		}
	}
	if check {
		return nil
	}
	for _, r := range records {
		if _, err := s.Put(r); err != nil {
			return err
		}
	}
	return nil
}

// read decodes a record's body into v. It returns the record's rank, or 0 if there is no such record.
func (s *Storage) read(name string, v any) (rank uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.records.get(name)
	if e == nil {
		return 0
	}
	issued, isCertificate := v.(*certificate)
	o, isOrder := v.(*order)
	switch {
	case isCertificate && e.certificate != nil:
		*issued = *e.certificate // a shallow copy: Names and PEM are shared with other readers
	case isOrder && e.order != nil:
		*o = e.order.clone()
	case json.Unmarshal(e.Body, v) != nil:
		return 0
	}
	return e.Rank
}

// delayCheck sets certificate.Check in this node's memory only. The change is neither saved nor replicated.
func (s *Storage) delayCheck(name string, until time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.records.get(name); e.pem() != nil {
		delayed, issued := *e, *e.certificate
		delayed.certificate, issued.Check = &issued, until
		s.records.set(name, &delayed)
	}
}

// save stores v as a new version of a record. Versions are ordered by a number, their rank. The new version gets the
// next rank, or `least` if that is higher.
func (s *Storage) save(name string, least uint64, expires time.Time, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	s.mu.Lock()
	rank := max(1, least)
	if old := s.records.get(name); old != nil {
		rank = max(rank, old.Rank+1)
	}
	s.mu.Unlock()
	_, err = s.Put(Record{name, rank, expires.UTC(), body})
	return err
}

// Limits for Storage.maintain.
const (
	sweepEvery   = time.Minute
	writeFor     = 100 * time.Millisecond // time limit per call, since each write waits for the disk and blocks readers
	writesAtOnce = 32                     // concurrent writes, which the file system commits together
)

// maintain removes expired records, saves records received from other nodes, retries failed writes, and re-encrypts the
// files after the cluster key has changed. An expired record that is still in use is kept, because the node's clock may
// be wrong. The result `more` is true if there are files left to write.
func (s *Storage) maintain(now time.Time, used func(name string) bool) (more bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.swept).Abs() >= sweepEvery {
		s.swept = now
		for e := range s.records.all() {
			if now.After(e.Expires) && !used(e.Name) {
				s.records.set(e.Name, nil)
				delete(s.stale, e.Name)
				os.Remove(s.path(e.Name)) // if this fails, it is tried again after the next start
			}
		}
	}
	if secret := firstOf(s.secrets()); !bytes.Equal(secret, s.secret) {
		s.secret = secret
		for e := range s.records.all() {
			s.stale[e.Name] = true
		}
	}
	for began := time.Now(); len(s.stale) > 0; {
		if time.Since(began) > writeFor {
			return true, nil
		}
		if err := s.writeStale(); err != nil {
			return false, err
		}
	}
	if probe := filepath.Join(s.dir, "probe"); s.failure != nil && s.note(s.writeFile(probe, make([]byte, probeSize))) == nil {
		os.Remove(probe) // ignore errors: a leftover probe file does no harm
	}
	return false, s.failure
}

// probeSize is the size in bytes of the file that tests the disk. That is about the size of a large record.
const probeSize = 16 << 10

func (s *Storage) path(name string) string {
	return filepath.Join(s.dir, strings.ReplaceAll(name, "/", "-")+".json")
}

// writeStale saves some of the stale records.
func (s *Storage) writeStale() error {
	var some []Record
	for name := range s.stale {
		some = append(some, s.records.get(name).Record)
		if len(some) == writesAtOnce {
			break
		}
	}
	return s.write(some...)
}

func (s *Storage) write(records ...Record) error {
	secret, errs := firstOf(s.secrets()), make([]error, len(records))
	var writes sync.WaitGroup
	for i, r := range records {
		writes.Go(func() {
			var text []byte
			text, errs[i] = sealRecord(r, secret)
			if errs[i] == nil {
				errs[i] = s.writeFile(s.path(r.Name), text)
			}
		})
	}
	writes.Wait()
	for i, r := range records {
		if errs[i] == nil {
			delete(s.stale, r.Name)
		}
	}
	return s.note(cmp.Or(errs...))
}

func (s *Storage) writeFile(path string, text []byte) error {
	err := os.MkdirAll(s.dir, 0o700)
	if err == nil {
		err = atomicfile.Write(path, text, 0o600)
	}
	return err
}

// note records the result of a write, and returns its error.
func (s *Storage) note(err error) error {
	if cause := syscall.Errno(0); errors.As(err, &cause) {
		err = cause // drop the temporary file's random name, so that repeated errors are logged once
	}
	s.failure = nil
	if err != nil {
		s.failure = fmt.Errorf("save the state of certificates in %s: %w", s.dir, err)
	}
	return s.failure
}

// sealedRecord is the content of an encrypted file.
type sealedRecord struct {
	Sealed []byte `json:"sealed"`
}

func sealRecord(r Record, secret []byte) ([]byte, error) {
	text, err := json.Marshal(r)
	if err != nil || secret == nil {
		return text, err
	}
	return json.Marshal(sealedRecord{seal(text, secret)})
}

func openRecord(text []byte, secrets [][]byte) (r Record, err error) {
	var s sealedRecord
	if err := json.Unmarshal(text, &s); err != nil {
		return r, err
	}
	if s.Sealed != nil {
		if text, err = unseal(s.Sealed, secrets); err != nil {
			return r, err
		}
	}
	if err := json.Unmarshal(text, &r); err != nil {
		return r, err
	}
	return r, r.valid()
}

// valid checks a record's name, because the name is used as a file name.
func (r Record) valid() error {
	kind, id, _ := strings.Cut(r.Name, "/")
	if !slices.Contains([]string{accountKind, orderKind, certificateKind}, kind+"/") || len(id) != idLength ||
		strings.Trim(id, "0123456789abcdef") != "" {
		return fmt.Errorf("%q is not the name of a record", r.Name)
	}
	return nil
}

// firstOf returns the secret that encrypts.
func firstOf(secrets [][]byte) []byte {
	if len(secrets) == 0 {
		return nil
	}
	return secrets[0]
}

var errSecret = errors.New("it is encrypted with a different cluster key")

func seal(text, secret []byte) []byte { return sealer(secret).Seal(nil, nil, text, nil) }

func unseal(text []byte, secrets [][]byte) ([]byte, error) {
	for _, secret := range secrets {
		if plain, err := sealer(secret).Open(nil, nil, text, nil); err == nil {
			return plain, nil
		}
	}
	return nil, errSecret
}

// sealer returns AES-256-GCM with random nonces.
func sealer(secret []byte) cipher.AEAD {
	block, err := aes.NewCipher(secret)
	if err != nil {
		panic("acme: " + err.Error()) // cannot happen: the secret is 32 bytes long
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic("acme: " + err.Error()) // cannot happen: the cipher is AES
	}
	return aead
}
