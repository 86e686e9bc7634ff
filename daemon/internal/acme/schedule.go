package acme

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"math/rand/v2"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"github.com/cirque-lb/lb/internal/config"
)

// pauses are the times between attempts after errors. They grow quickly, because CAs permit only about five failed
// validations per name and hour.
var pauses = []time.Duration{time.Minute, 5 * time.Minute, 15 * time.Minute, time.Hour, 3 * time.Hour, 12 * time.Hour}

// maxPause limits the pause that a CA can request with Retry-After.
const maxPause = 7 * 24 * time.Hour

// pause returns the time until the next attempt after a number of errors.
func pause(failures int) time.Duration {
	return pauses[min(max(failures, 1), len(pauses))-1]
}

// minPause is the shortest pause that renewalPause returns, just before a certificate expires.
const minPause = 5 * time.Second

// renewalPause is like pause, for a certificate that is about to expire. The argument `left` is the time until the
// expiry. The pause is at most half of that time, so that lbd gets another attempt before the certificate expires. Once
// the certificate has expired, `left` is negative. The pauses then start again from the shortest one, and grow.
func renewalPause(failures int, left time.Duration) time.Duration {
	if left <= 0 {
		return min(pause(failures), max(-left, pause(1)))
	}
	return min(pause(failures), max(left/2, minPause))
}

// pause returns the time until the next attempt, if this one fails.
func (t *attempt) pause() time.Duration { return t.pauseAfter(t.state.Failures) }

func (t *attempt) pauseAfter(failures int) time.Duration {
	var issued certificate
	if t.m.storage.read(certificateKind+t.id, &issued) == 0 {
		return pause(failures)
	}
	return renewalPause(failures, issued.NotAfter.Sub(t.m.now()))
}

// waits reports whether the next attempt is not due yet. An attempt that is scheduled more than maxPause ahead must
// have been planned with a wrong clock, so it counts as due.
func (o *order) waits(now time.Time) bool {
	return now.Before(o.Next) && o.Next.Sub(now) <= maxPause
}

// isAtOtherCA reports whether the last attempt went to a different CA, identified by its directory URL.
func (o *order) isAtOtherCA(directory string) bool {
	return o.Directory != "" && o.Directory != directory
}

// These constants set how often the CA is asked for a suggested renewal time. checkEvery applies if the CA names no
// interval. The other two constants are the lower and upper bounds for an interval that the CA names.
const (
	checkEvery = 6 * time.Hour
	checkLeast = time.Hour
	checkMost  = 24 * time.Hour
)

// needsCheck reports whether to ask the CA for the renewal time again. If the next check is scheduled implausibly far
// ahead, the clock must be wrong. The check is then due at once, because the CA's response also tells lbd the correct
// time. An expired certificate has no renewal time (RFC 9773, section 4.3).
func (c *certificate) needsCheck(now time.Time) bool {
	return !c.Check.IsZero() && now.Before(c.NotAfter) && (!now.Before(c.Check) || c.Check.Sub(now) > checkMost+skewFrom)
}

// follow adopts the renewal time that the CA suggests. If the suggested window has not changed, the random time already
// chosen within the window is kept.
func (c *certificate) follow(suggestion acme.RenewalInfo, now time.Time) {
	c.Check = now.Add(checkEvery).UTC()
	if suggestion.RetryAfter != nil {
		c.Check = now.Add(min(max(time.Until(*suggestion.RetryAfter), checkLeast), checkMost)).UTC()
	}
	next := window{suggestion.SuggestedWindow.Start.UTC(), suggestion.SuggestedWindow.End.UTC()}
	if !suggestion.HasWindow() || next == c.Window {
		return
	}
	c.Window, c.Explanation, c.Renew = next, suggestion.ExplanationURL, suggestion.SelectedTime.UTC()
	if c.Renew.After(c.NotAfter) {
		c.Renew = next.Start
	}
}

// delayRenewal makes sure that a new certificate is kept for at least an hour, or for a third of its remaining lifetime
// if that is shorter. Without this minimum, a CA that backdates certificates or suggests times in the past would get an
// endless stream of orders.
func (c *certificate) delayRenewal(now time.Time) {
	if least := now.Add(min(time.Hour, c.NotAfter.Sub(now)/3)); c.Renew.Before(least) {
		c.Renew = least.UTC()
	}
}

// leaf returns the first certificate in the chain.
func (c *certificate) leaf() (*x509.Certificate, error) {
	pair, err := tls.X509KeyPair(c.PEM, c.PEM)
	return pair.Leaf, err
}

// checkRenewal asks the CA again when to renew a certificate. If the CA does not answer, the previous renewal time
// stays.
func (m *Manager) checkRenewal(ctx context.Context, a *config.ACMESettings, id string) {
	var issued certificate
	rank := m.storage.read(certificateKind+id, &issued)
	if rank == 0 {
		return
	}
	suggestion, err := m.suggestedRenewal(ctx, a, &issued)
	if err != nil {
		m.opts.Log.Warn("the CA sent no renewal time for a certificate", "names", issued.Names,
			"renewal", issued.Renew, "err", errorText(err))
	}
	if m.storage.read(certificateKind+id, new(certificate)) != rank {
		return // another node has renewed the certificate meanwhile
	}
	before := issued.Window
	issued.follow(suggestion, m.now())
	if issued.Window == before {
		// Update the time of the next check in memory only. With 100 000 certificates, saving it would cause five
		// writes a second.
		m.storage.delayCheck(certificateKind+id, issued.Check)
		return
	}
	if err := m.storage.save(certificateKind+id, 0, issued.NotAfter.Add(keepExpired), issued); err != nil {
		m.noteUnsaved(id)
		m.opts.Log.Error("save the time of a renewal", "err", err)
	}
}

func (m *Manager) suggestedRenewal(ctx context.Context, a *config.ACMESettings, issued *certificate) (acme.RenewalInfo, error) {
	leaf, err := issued.leaf()
	if err != nil {
		return acme.RenewalInfo{}, err
	}
	c, err := m.ca.client(a, 0)
	if err != nil {
		return acme.RenewalInfo{}, err
	}
	defer c.close()
	return c.GetRenewalInfo(ctx, leaf)
}

// replaced returns the identifier of the old certificate that this order renews. An order that names the old
// certificate is exempt from the CA's rate limits. The result is "" if there is no certificate to name, for example
// because the old one belongs to another account.
func (t *attempt) replaced(thumbprint string) string {
	var issued certificate
	if t.m.storage.read(certificateKind+t.id, &issued) == 0 || issued.Account != thumbprint || issued.Check.IsZero() {
		return ""
	}
	leaf, err := issued.leaf()
	if err != nil {
		return ""
	}
	id, _ := acme.ARIUniqueIdentifier(leaf) // on an error, id is empty and the order names no old certificate
	return id
}

// renewalTime returns when to renew a certificate if the CA suggests no time. The result is two thirds into the
// certificate's lifetime, minus a random jitter of up to a twentieth. The jitter keeps certificates that were issued on
// the same day from all being renewed in the same hour.
func renewalTime(leaf *x509.Certificate) time.Time {
	life := leaf.NotAfter.Sub(leaf.NotBefore)
	return leaf.NotBefore.Add(life*2/3 - rand.N(life/20+1))
}
