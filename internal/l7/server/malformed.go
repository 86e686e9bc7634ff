package server

import (
	"bytes"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// recordMalformed stores a request that was rejected with e, and the beginning of the request's head.
func (t *Thread) recordMalformed(r *l7.Request, head []byte, e *l7.Error) {
	if !engine.IsMalformed(e.Reason) {
		return
	}
	head = []byte(telemetry.WithoutQueries(string(head[:min(len(head), stats.MaxFailureHead)])))
	hideSecrets(head)
	t.FailedRequests.Add(nil, &stats.FailedRequest{Time: t.Loop.Time(), Listener: r.Listener, Client: r.Client, Head: head,
		Cause: stats.Cause{Status: e.Status, Reason: e.Reason, Rejected: true}}, e.Err)
}

// hideSecrets replaces the values of credentials and cookies by asterisks, in place.
func hideSecrets(head []byte) {
	secret := false
	for line := range bytes.Lines(head) {
		name, value, found := bytes.Cut(line, []byte(":"))
		if line[0] == ' ' || line[0] == '\t' {
			value, found = line, true // a folded line, which continues the previous line's value
		} else {
			secret = isSecret(strings.TrimSpace(string(name)))
		}
		if !secret || !found {
			continue
		}
		for i := range value {
			if value[i] > ' ' {
				value[i] = '*'
			}
		}
	}
}

// secretFields lists substrings of sensitive header names such as Authorization, Cookie and X-Api-Key.
var secretFields = []string{"auth", "cookie", "token", "key", "secret", "passw", "signature", "session"}

func isSecret(name string) bool {
	name = strings.ToLower(name)
	return slices.ContainsFunc(secretFields, func(part string) bool { return strings.Contains(name, part) })
}
