package acme

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestOneNodeOrdersACertificateForAll(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example", "b.example, www.b.example", "c.example")
	r.start("one", "two", "three")
	r.until("all nodes serve the certificates", r.serving)
	if n := r.orders(); n != 3 {
		t.Errorf("%d orders for 3 certificates", n)
	}
	r.start("four") // it gets everything from the others
	r.until("a new node serves the certificates", r.serving)
	for _, name := range []string{"one", "two", "three"} {
		r.kill(name)
	}
	r.start("five")
	r.until("a node serves certificates that dead nodes have ordered", r.serving)
	if n := r.orders(); n != 3 {
		t.Errorf("%d orders after a change of the nodes, want 3", n)
	}
}

func TestTheNextOwnerContinuesAnOrder(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	began, proceed := make(chan bool, 9), make(chan bool)
	r.answer = func(http.ResponseWriter, *http.Request) bool {
		began <- true
		<-proceed
		return false
	}
	r.start("one", "two")
	<-began
	name, _ := r.config.ACMECertificates()[0].Files()
	owner := r.nodes[0].Renewals()["acme: [a.example]"].Node
	r.kill(owner)
	close(proceed)
	r.until("the other node has the certificate", r.serving)
	if n := r.orders(); n != 1 {
		t.Errorf("%d orders of %q, want 1", n, name)
	}
}

func TestRecordsAreEncryptedAgainAfterAKeyRotation(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	r := newRack(t, "a.example")
	r.start("one", "two")
	r.until("all nodes serve the certificate", r.serving)
	r.gossip.use("b", "a")
	r.until("all files have the new key", func() bool {
		files, _ := filepath.Glob(r.records + "/*/*.json")
		for _, path := range files {
			text, _ := os.ReadFile(path)
			if _, err := openRecord(text, [][]byte{[]byte(strings.Repeat("b", 32))}); err != nil ||
				bytes.Contains(text, []byte("PRIVATE KEY")) {
				return false
			}
			if info, _ := os.Stat(path); info.Mode().Perm() != 0o600 {
				t.Fatalf("%s has mode %s", path, info.Mode())
			}
		}
		return len(files) >= 6
	})
	r.gossip.use("b")
	r.start("three")
	r.until("a new node reads the records", r.serving)
}

// newRackWithRenewal returns a rack with one node, and its certificate, which an order can replace. Pebble cannot find
// one whose serial number begins with a set bit, so the rack then begins anew.
func newRackWithRenewal(t *testing.T) (*rack, certificate) {
	t.Helper()
	for range 20 {
		r := newRack(t, "a.example")
		r.start("")
		r.until("the certificate is issued", r.serving)
		var issued certificate
		r.nodes[0].storage.read(r.nodes[0].storage.List()[1].Name, &issued)
		leaf, err := issued.leaf()
		if err != nil {
			t.Fatal(err)
		}
		if leaf.SerialNumber.BitLen()%8 != 0 {
			return r, issued
		}
	}
	t.Fatal("all serial numbers begin with a set bit")
	return nil, certificate{}
}

func TestTheCASetsTheTimeOfARenewal(t *testing.T) {
	t.Parallel()
	r, issued := newRackWithRenewal(t)
	n := r.nodes[0]
	before := n.Renewals()["acme: [a.example]"]
	if !strings.HasPrefix(before.Reason, "the CA suggests") || time.Until(before.Next) < time.Hour {
		t.Fatalf("got %+v", before)
	}
	now := time.Now()
	r.ca.Suggest(string(issued.PEM), now.Add(-2*time.Hour), now.Add(-time.Hour))
	r.clock.advance(7 * time.Hour) // the node asks the CA, and corrects its clock
	r.until("the certificate is renewed", func() bool { return len(r.noted("certificate.issued")) == 2 })
	if replacing := r.ca.Log.Count("is a replacement of"); replacing != 1 || r.orders() != 2 {
		t.Errorf("%d orders, of which %d name the certificate that they replace; want 2 and 1", r.orders(), replacing)
	}
}

func TestAttemptsAfterErrorsAreBounded(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	r.answer = func(w http.ResponseWriter, _ *http.Request) bool { fmt.Fprint(w, "another server"); return true }
	r.start("")
	r.until("the order fails", func() bool { return len(r.noted("certificate.failed")) == 1 })
	e := r.noted("certificate.failed")[0]
	if !strings.Contains(e.Detail, "check that the addresses of the domain in DNS lead to this cluster") ||
		!strings.Contains(e.Detail, "next attempt in 1m0s") {
		t.Errorf("got %+v", e)
	}
	for range 5 { // a crash loop
		r.kill("")
		r.start("")
		time.Sleep(100 * time.Millisecond)
	}
	if n := r.orders(); n != 1 {
		t.Errorf("%d orders in a minute", n)
	}
	r.mu.Lock()
	r.answer = nil
	r.mu.Unlock()
	r.clock.advance(61 * time.Second)
	r.until("the next attempt uses port 443, which is closed", func() bool { return len(r.noted("certificate.failed")) == 2 })
	if got := r.noted("certificate.failed")[1].Detail; !strings.Contains(got, "let the CA reach port 443 of the domain") {
		t.Errorf("got %q", got)
	}
	if found, err := r.nodes[0].Renew("a.example"); !found || err != nil {
		t.Fatal(found, err)
	}
	r.until("the order of an operator succeeds", r.serving)
}

func TestADiskWithoutRoomPreventsOrders(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	r.start("")
	r.until("the certificate is issued", r.serving)
	files, _ := filepath.Glob(r.records + "/*.json")
	var kept [][]byte
	for _, path := range files {
		text, _ := os.ReadFile(path)
		kept = append(kept, text)
	}
	before := r.orders()
	r.nodes[0].fillDisk()
	if _, err := r.nodes[0].Renew("a.example"); err == nil {
		t.Error("a renewal was accepted that cannot be saved")
	}
	for range 3 {
		r.nodes[0].order(t.Context(), r.config, idOf("x"), []string{"x.example"})
	}
	if n := r.orders(); n != before {
		t.Errorf("%d orders that cannot be saved", n-before)
	}
	failed := r.noted("certificate.failed")
	if len(failed) != 3 || !strings.Contains(failed[0].Detail, "free disk space") {
		t.Errorf("got %+v", failed)
	}
	if !r.serving() || len(kept) == 0 {
		t.Error("the certificate is gone")
	}
}

func TestACAMayRequireCredentialsAndOfferProfiles(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	profile := func(life time.Duration) map[string]any {
		return map[string]any{"description": "test", "validityPeriod": int(life.Seconds())}
	}
	secret := base64.RawURLEncoding.EncodeToString([]byte(strings.Repeat("k", 32)))
	r := newRackWith(t, map[string]any{
		"externalAccountBindingRequired": true, "externalAccountMACKeys": map[string]string{"kid-1": secret},
		"profiles": map[string]any{"default": profile(90 * day), "shortlived": profile(6 * day)},
	}, "a.example")
	r.start("")
	r.until("the order without credentials fails", func() bool { return len(r.noted("certificate.failed")) == 1 })
	if e := r.noted("certificate.failed")[0]; !strings.Contains(e.Detail, "set acme.eab to the credentials from the CA") {
		t.Errorf("got %+v", e)
	}
	r.kill("")
	key := filepath.Join(t.TempDir(), "eab.key")
	if err := os.WriteFile(key, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.acme = ", profile: shortlived, eab: { id: kid-1, key_file: " + key + " }"
	r.configure(r.ca.Directory, "a.example")
	r.start("")
	r.until("an operator requests the next attempt", func() bool {
		found, err := r.nodes[0].Renew("a.example")
		return found && err == nil
	})
	r.until("the certificate is issued", r.serving)
	for _, one := range r.nodes[0].storage.List() {
		var issued certificate
		if strings.HasPrefix(one.Name, certificateKind) &&
			(r.nodes[0].storage.read(one.Name, &issued) == 0 || time.Until(issued.NotAfter) > 7*day) {
			t.Errorf("valid until %s, want 6 days", issued.NotAfter)
		}
	}
}

func TestRecordsWithOtherNamesAreRejected(t *testing.T) {
	for _, name := range []string{"", "order/../../x", "other/" + strings.Repeat("a", idLength), "order/" + strings.Repeat("A", idLength)} {
		text, _ := json.Marshal(Record{Name: name, Rank: 1})
		if r, err := openRecord(text, nil); err == nil {
			t.Errorf("accepted %+v", r)
		}
	}
}
