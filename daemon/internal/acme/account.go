package acme

import (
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
		saved := account{string(encodeKey(key)), thumbprint, a.URL(), now.UTC()}
		err = m.storage.save(id, uint64(math.MaxInt64-now.UnixMilli()), now.Add(keepAccount), saved)
	}
	// Do not log disk errors here, because Manager.exchange already reports them.
	if err != nil && m.storage.unwritable() == nil {
		m.opts.Log.Error("create the key of the ACME account", "err", err)
	}
}
