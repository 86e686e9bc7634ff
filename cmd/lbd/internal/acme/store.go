package acme

import (
	"bytes"
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/google/renameio/v2"
)

// Record is one value that all nodes of a cluster have: an account, the state of an order, or a
// certificate with its key.
type Record struct {
	Name string `json:"name"` // account/ID, order/ID or certificate/ID
	// Rank decides between different bodies: the record with the higher rank replaces the other one
	// on every node.
	Rank    uint64          `json:"rank"`
	Expires time.Time       `json:"expires"` // nodes remove the record after this time
	Body    json.RawMessage `json:"body"`
}

func (r Record) compare(o Record) int {
	return cmp.Or(cmp.Compare(r.Rank, o.Rank), bytes.Compare(r.Body, o.Body))
}

// Store has the records of a node, in memory and on its disk. In a cluster the files are encrypted.
type Store struct {
	dir     string
	secrets func() [][]byte // the first one encrypts, all decrypt; none: no encryption

	mu      sync.Mutex // guards the fields below, also while they are saved
	records map[string]Record
	decoded map[string]decodedCertificate // by record
	version uint64                        // number of changes of records
	sum     string                        // result of digest
	summed  uint64                        // version of sum
	secret  []byte                        // that encrypts the files; nil: none
	// stale has the records whose files are missing, older or encrypted with another secret.
	stale   map[string]bool
	failure error // of the last write
}

// OpenStore reads the records in a directory. Files that cannot be read are set aside, with a
// warning for each.
func OpenStore(dir string, secrets func() [][]byte) (s *Store, warnings []string) {
	s = &Store{dir: dir, secrets: secrets, records: map[string]Record{}, stale: map[string]bool{}}
	s.decoded = map[string]decodedCertificate{}
	keys := secrets()
	s.secret = firstOf(keys)
	files, _ := filepath.Glob(filepath.Join(dir, "*.json"))
	for _, path := range files {
		text, err := os.ReadFile(path)
		if err == nil {
			var r Record
			if r, err = openRecord(text, keys); err == nil {
				s.records[r.Name] = r
				if !isSealedWith(text, s.secret) {
					s.stale[r.Name] = true
				}
				continue
			}
		}
		warnings = append(warnings, fmt.Sprintf("read %s: %v; lbd gets the record from another node, or a new certificate", path, err))
		_ = os.Rename(path, path+".corrupt") // if the file stays, the next start warns again
	}
	return s, warnings
}

// List returns all records, sorted by name.
func (s *Store) List() []Record {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]Record, 0, len(s.records))
	for _, r := range s.records {
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b Record) int { return strings.Compare(a.Name, b.Name) })
	return all
}

// currentVersion returns a number that changes with the records.
func (s *Store) currentVersion() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.version
}

// digest returns a value that is equal on nodes with the same records.
func (s *Store) digest() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sum == "" || s.summed != s.version {
		var text []byte
		for _, name := range sortedKeys(s.records) {
			text = fmt.Appendln(text, name, s.records[name].Rank)
		}
		s.sum, s.summed = hexDigest(text), s.version
	}
	return s.sum
}

// Put saves a record, unless the store has one with a higher rank. It reports whether the store
// changed. After an error the store is unchanged.
func (s *Store) Put(r Record) (changed bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lacks(r) {
		return false, nil
	}
	if err := s.write(r); err != nil {
		return false, err
	}
	s.records[r.Name] = r
	s.version++
	return true, nil
}

// accept is Put for a record of another node. If the disk is full, the record stays in memory, so that
// the workers get a renewed certificate.
func (s *Store) accept(r Record) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.lacks(r) {
		return
	}
	s.records[r.Name] = r
	s.version++
	if s.write(r) != nil {
		s.stale[r.Name] = true // maintain repeats the write, and reports the error
	}
}

func (s *Store) lacks(r Record) bool {
	old, known := s.records[r.Name]
	return !known || r.compare(old) > 0
}

// unwritable returns an error while the disk accepts no records.
func (s *Store) unwritable() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// Restore adds the records of a backup, except those that the store has with a higher rank. With
// check it only validates them.
func (s *Store) Restore(records []Record, check bool) error {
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

// read decodes the body of a record into v. It returns the rank; 0: there is no such record.
func (s *Store) read(name string, v any) (rank uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, known := s.records[name]
	into, isCertificate := v.(*certificate)
	if last := s.decoded[name]; known && isCertificate && last.body != nil && bytes.Equal(last.body, r.Body) {
		*into = last.certificate
		return r.Rank
	}
	if !known || json.Unmarshal(r.Body, v) != nil {
		return 0
	}
	if isCertificate {
		s.decoded[name] = decodedCertificate{r.Body, *into}
	}
	return r.Rank
}

// decodedCertificate is the last result of read for a certificate. Each change of a record makes the manager read
// all certificates several times. Readers share its Names.
type decodedCertificate struct {
	body []byte
	certificate
}

// save replaces a record by one with the next rank, or with rank least if that is higher.
func (s *Store) save(name string, least uint64, expires time.Time, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return err
	}
	s.mu.Lock()
	rank := max(s.records[name].Rank+1, least)
	s.mu.Unlock()
	_, err = s.Put(Record{name, rank, expires.UTC(), body})
	return err
}

// maintain removes expired records that are not in use, repeats failed writes, and encrypts the files
// again after the key of the cluster has changed. Records in use stay, because the clock of the node
// may be wrong.
func (s *Store) maintain(now time.Time, used func(name string) bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, r := range s.records {
		if now.After(r.Expires) && !used(name) {
			delete(s.records, name)
			delete(s.stale, name)
			delete(s.decoded, name)
			s.version++
			os.Remove(s.path(name)) // a file that stays is removed after the next start
		}
	}
	if secret := firstOf(s.secrets()); !bytes.Equal(secret, s.secret) {
		s.secret = secret
		for name := range s.records {
			s.stale[name] = true
		}
	}
	for name := range s.stale {
		if err := s.write(s.records[name]); err != nil {
			return err
		}
	}
	if probe := filepath.Join(s.dir, "probe"); s.failure != nil && s.writeFile(probe, make([]byte, probeSize)) == nil {
		os.Remove(probe) // a file that stays does no harm
	}
	return s.failure
}

// probeSize is the size of a file that tests the disk: that of a large record, in bytes.
const probeSize = 16 << 10

func (s *Store) path(name string) string {
	return filepath.Join(s.dir, strings.ReplaceAll(name, "/", "-")+".json")
}

func (s *Store) write(r Record) error {
	text, err := sealRecord(r, firstOf(s.secrets()))
	if err == nil {
		err = s.writeFile(s.path(r.Name), text)
	}
	if err == nil {
		delete(s.stale, r.Name)
	}
	return err
}

func (s *Store) writeFile(path string, text []byte) error {
	err := os.MkdirAll(s.dir, 0o700)
	if err == nil {
		err = renameio.WriteFile(path, text, 0o600)
	}
	if cause := syscall.Errno(0); errors.As(err, &cause) {
		err = cause // without the random name of a temporary file, so that equal errors are logged once
	}
	if s.failure = nil; err != nil {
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

// isSealedWith reports whether a readable file needs no other encryption.
func isSealedWith(text, secret []byte) bool {
	var s sealedRecord
	if secret == nil || json.Unmarshal(text, &s) != nil {
		return true
	}
	_, err := unseal(s.Sealed, [][]byte{secret})
	return err == nil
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

// valid checks the name of a record, which becomes the name of a file.
func (r Record) valid() error {
	kind, id, _ := strings.Cut(r.Name, "/")
	if !slices.Contains([]string{accountKind, orderKind, certificateKind}, kind+"/") || len(id) != idLength || strings.Trim(id, "0123456789abcdef") != "" {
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

var errSecret = errors.New("it is encrypted with another key of the cluster")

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
		panic("acme: " + err.Error()) // the secret has 32 bytes
	}
	aead, err := cipher.NewGCMWithRandomNonce(block)
	if err != nil {
		panic("acme: " + err.Error()) // the cipher is AES
	}
	return aead
}
