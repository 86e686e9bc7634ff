package certfile

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestListPairsCertificatesWithTheirKeys(t *testing.T) {
	dir := t.TempDir()
	for name := range strings.FieldsSeq(`a.pem a.pem.ocsp b.crt b.key c.pem c.pem.key d.pem d-key.pem e.example .e.swp README
		f/fullchain.pem f/privkey.pem f/cert.pem archive/old.pem ..data/g.pem ca.crt dhparam.pem k/tls.crt k/tls.key k/ca.crt`) {
		os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700)
		os.WriteFile(filepath.Join(dir, name), nil, 0o600)
	}
	os.Symlink("..data/g.pem", filepath.Join(dir, "g.pem"))
	os.Symlink("f", filepath.Join(dir, "h"))
	listing, err := List(dir)
	var got []string
	for cert, key := range Pairs(Name("x//"), listing) {
		got = append(got, cert+" "+key)
	}
	want := []string{"x/a.pem x/a.pem", "x/b.crt x/b.key", "x/c.pem x/c.pem.key", "x/d.pem x/d-key.pem", "x/e.example x/e.example",
		"x/f/fullchain.pem x/f/privkey.pem", "x/g.pem x/g.pem", "x/h/fullchain.pem x/h/privkey.pem", "x/k/tls.crt x/k/tls.key"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v\nwant %q", got, err, want)
	}
	if got := Vacant("x/", listing); !slices.Equal(got, []string{"x/archive"}) {
		t.Errorf("vacant: %q", got)
	}
}
