package acme

import (
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/mholt/acmez/v3/acme"
)

// renewalLead is how much sooner than the first certificates a renewal retries after the account's limit. Otherwise it
// would compete with all of them for each order that the CA admits.
const renewalLead = 10 * time.Second

// isRateLimited reports whether the CA has only asked for a pause. A failed validation is never that, whatever its type.
func (t *attempt) isRateLimited(err error) bool {
	if t.client == nil || errors.As(err, new(*proofError)) {
		return false
	}
	if problem, ok := errors.AsType[acme.Problem](err); ok {
		return problem.Type == acme.ProblemTypeRateLimited
	}
	return t.client.lastStatus() == http.StatusTooManyRequests // a proxy in front of the CA sends no problem document
}

// waitForLimit schedules the next attempt after a rate limit, and returns the time until then. The pause does not grow.
func (t *attempt) waitForLimit(err error) time.Duration {
	wait := max(t.client.requestedPause(), minPause)
	if t.client.requestedPause() == 0 {
		wait = t.pauseAfter(3) // 15 minutes, unless the certificate is about to expire
	}
	t.state.Next = t.m.now().Add(wait).UTC()
	// ACME does not say which limit applies. Only the text does, and this is the text of Let's Encrypt (Boulder's
	// ratelimits/limiter.go).
	if problem, _ := errors.AsType[acme.Problem](err); strings.Contains(problem.Detail, "too many new orders") {
		t.state.AccountResumes = t.state.Next
		if t.m.isIssued(t.id) {
			t.state.AccountResumes = t.state.Next.Add(renewalLead)
		}
	}
	return wait
}

// heldUntil returns until when the account's limit on new orders holds a certificate back, or the zero time. The limit holds
// back no renewal, which a CA may exempt, no order that exists already, and none that an operator has requested.
func (m *Manager) heldUntil(id string, o *order, directory string, now time.Time) time.Time {
	shared := order{Next: m.storage.accountResumes(directory)}
	if !shared.waits(now) || o.Requested || o.URL != "" && !o.isAtOtherCA(directory) {
		return time.Time{}
	}
	var issued certificate
	if m.storage.read(certificateKind+id, &issued) > 0 && issued.Directory == directory {
		return time.Time{}
	}
	return shared.Next
}
