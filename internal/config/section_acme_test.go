package config

import (
	"slices"
	"testing"
)

func TestACMECertificatesHaveOneFile(t *testing.T) {
	c, err := Parse([]byte(`
listeners:
  a: { bind: ":443", protocol: https, tls: { certificates: [{ acme: [Shop.example., www.shop.example] }, { cert: a.pem, key: a.key }] } }
  b: { bind: ":444", protocol: https, tls: { certificates: [{ acme: [shop.example, www.shop.example] }] } }
`), Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	all := c.ACMECertificates()
	if len(all) != 1 || !slices.Equal(all[0].ACME, []string{"shop.example", "www.shop.example"}) {
		t.Fatalf("got %v", all)
	}
	cert, key := all[0].Files()
	if cert != key || !slices.Contains(c.Files(), cert) {
		t.Errorf("certificate in %q, key in %q, files %q", cert, key, c.Files())
	}
	if got, want := FileTitle(cert), "acme: [shop.example, www.shop.example]"; got != want {
		t.Errorf("title %q, want %q", got, want)
	}
	if got := c.ACME.URL(); got != "https://acme-v02.api.letsencrypt.org/directory" {
		t.Errorf("the default directory is %s", got)
	}
}
