package acme

import (
	"os"
	"slices"
	"testing"

	"github.com/mholt/acmez/v3/acme"
)

func TestAChangedAddressReachesTheCAWithoutAnOrder(t *testing.T) {
	t.Parallel()
	r := newRack(t, "a.example")
	var saved account
	for _, email := range []string{"old@example.com", "new@example.com"} {
		r.acme = ", email: " + email
		r.configure(r.ca.Directory, "a.example")
		r.start("")
		n := r.nodes[0]
		r.until("the account has "+email, func() bool {
			return r.serving() && n.storage.read(accountKind+accountID(&r.config.ACME), &saved) > 0 && saved.Email == email
		})
		r.kill("")
	}
	m := New(Options{Dir: t.TempDir(), Read: os.ReadFile})
	to, err := m.ca.client(&r.config.ACME, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer to.close()
	key, _ := decodeKey(saved.Key)
	got, err := to.GetAccount(t.Context(), acme.Account{PrivateKey: key})
	if !slices.Equal(got.Contact, []string{"mailto:new@example.com"}) || r.orders() != 1 {
		t.Errorf("after %d orders, the CA has %v; error %v", r.orders(), got.Contact, err)
	}
}
