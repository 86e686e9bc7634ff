package acme

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/config"
)

// account is the record of an account at a CA. All nodes use the same account.
type account struct {
	Key        string    `json:"key"` // PEM
	Thumbprint string    `json:"thumbprint"`
	Directory  string    `json:"directory"`
	Created    time.Time `json:"created"`
	Email      string    `json:"email,omitempty"` // the address that the CA has, or gets when the account is created
}

// keepAccount is how long the key of an account is kept.
const keepAccount = 100 * 365 * 24 * time.Hour

// accountID returns the ID of the account record. The ID is derived from the CA's URL and, if set, the external account
// binding ID.
func accountID(a *config.ACMESettings) string {
	text := a.URL()
	if a.EAB != nil {
		text += "\x00" + a.EAB.ID
	}
	return hexDigest([]byte(text))[:idLength]
}

// ensureAccount creates the account key if there is none. If several nodes create a key at the same time, the oldest
// key wins when they merge their records, so all nodes end up using that key.
func (m *Manager) ensureAccount(a *config.ACMESettings) {
	id := accountKind + accountID(a)
	if m.storage.read(id, new(account)) > 0 || !m.owns(id) && !m.takesOver(id, m.replicas.rank(id), true, m.now()) {
		return
	}
	key := newKey()
	owner := acme.Account{PrivateKey: key}
	thumbprint, err := owner.Thumbprint()
	if err == nil {
		now := m.now()
		saved := account{string(encodeKey(key)), thumbprint, a.URL(), now.UTC(), a.Email}
		err = m.storage.save(id, uint64(math.MaxInt64-now.UnixMilli()), now.Add(keepAccount), saved)
	}
	// Do not log disk errors here, because Manager.exchange already reports them.
	if err != nil && m.storage.unwritable() == nil {
		m.opts.Log.Error("create the key of the ACME account", "err", err)
	}
}

// emailAttempt is an attempt to send an address to a CA.
type emailAttempt struct {
	id, email string
	at        time.Time
}

// emailAgain is the pause after the CA did not accept an address. Orders do not depend on the address, and continue.
const emailAgain = time.Hour

// considerEmail sends a changed acme.email to the CA, which ignores the address when an existing account logs in.
func (m *Manager) considerEmail(ctx context.Context, a *config.ACMESettings) {
	var saved account
	id, last := accountKind+accountID(a), m.emailTried
	m.storage.read(id, &saved)
	if a.Email == "" || a.Email == saved.Email || !m.owns(id) ||
		last.id == id && last.email == a.Email && m.now().Sub(last.at).Abs() < emailAgain {
		return
	}
	started := m.start(id, func() {
		if err := m.updateEmail(ctx, a, id, saved); err != nil && ctx.Err() == nil {
			m.opts.Log.Warn("the CA does not have acme.email yet; lbd tries again in an hour", "err", errorText(err))
		}
	})
	if started {
		m.emailTried = emailAttempt{id, a.Email, m.now()}
	}
}

func (m *Manager) updateEmail(ctx context.Context, a *config.ACMESettings, id string, saved account) error {
	to, err := m.ca.client(a, 0)
	if err != nil {
		return err
	}
	defer to.close()
	if _, err := to.GetDirectory(ctx); err != nil { // UpdateAccount needs it, but does not fetch it
		return fmt.Errorf("read the directory: %w", err)
	}
	known, err := m.ca.login(ctx, to, a, saved)
	if err != nil {
		return err
	}
	change := acme.Account{PrivateKey: known.PrivateKey, Location: known.Location, Contact: []string{"mailto:" + a.Email}}
	if _, err := to.UpdateAccount(ctx, change); err != nil {
		return fmt.Errorf("update the account: %w", err)
	}
	var current account
	if m.storage.read(id, &current) == 0 || current.Thumbprint != saved.Thumbprint {
		return errOtherAccount
	}
	current.Email = a.Email
	return m.storage.save(id, 0, current.Created.Add(keepAccount), current)
}
