package server

import (
	"bytes"
	"slices"
	"strings"
	"sync"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/httpfield"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7"
)

// malformedRequests has the last malformed requests and failed handshakes of a thread. They show operators what is
// wrong with them, which a counter does not.
type malformedRequests struct {
	mu   sync.Mutex        // guards kept
	kept []stats.Rejection // oldest first
}

const (
	MaxMalformed     = 32  // per thread
	MaxMalformedHead = 512 // bytes per request
)

// malformedReasons are the reasons for rejected requests that are malformed.
var malformedReasons = []lb.Reason{lb.BadRequest, lb.BadFraming, lb.HeadTooLarge, lb.URITooLong, lb.MethodRejected, lb.VersionRejected, lb.NotImplemented, lb.ExpectRejected}

// recordMalformed stores a request that was rejected with e, and the beginning of its head.
func (t *Thread) recordMalformed(r *l7.Request, head []byte, e *l7.Error) {
	if !slices.Contains(malformedReasons, e.Reason) {
		return
	}
	secrets := t.Engine.View.Load().Redact
	head = []byte(secrets.Text(new([]byte), string(head[:min(len(head), MaxMalformedHead)])))
	kept := stats.Rejection{Time: t.Loop.Time(), Listener: strings.Clone(r.Listener), Client: r.Client, Version: r.Version.String(),
		Status: e.Status, Reason: e.Reason, Head: head[:min(len(head), MaxMalformedHead)]}
	if e.Err != nil {
		kept.Error = secrets.Text(new([]byte), e.Err.Error())
	}
	hideSecrets(kept.Head)
	t.malformed.add(kept)
}

func (s *malformedRequests) add(r stats.Rejection) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.kept = append(s.kept, r); len(s.kept) > MaxMalformed {
		i := mostRepeated(s.kept)
		s.kept = slices.Delete(s.kept, i, i+1)
	}
}

// mostRepeated returns the oldest entry of the most frequent kind. Among equals it prefers the client network with the
// most entries. So a flood replaces only its own entries.
func mostRepeated(all []stats.Rejection) (index int) {
	kinds := make([]rejectionKind, 0, MaxMalformed+1)
	for i := range all {
		kinds = append(kinds, kindOf(&all[i]))
	}
	most := 0
	for i, kind := range kinds {
		score := 0
		for _, later := range kinds[i:] {
			if later.network != kind.network {
				continue
			}
			score++
			if later == kind {
				score += len(kinds)
			}
		}
		if score > most {
			index, most = i, score
		}
	}
	return index
}

// hideSecrets replaces the values of credentials and cookies by asterisks, in place.
func hideSecrets(head []byte) {
	secret := false
	for line := range bytes.Lines(head) {
		name, value, found := bytes.Cut(line, []byte(":"))
		if line[0] == ' ' || line[0] == '\t' {
			value, found = line, true // continues the value of the previous line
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

func isSecret(name string) bool {
	for _, s := range []string{"authorization", "proxy-authorization", "cookie"} {
		if httpfield.EqualFold(name, s) {
			return true
		}
	}
	return false
}

// Rejected implements proxy.Proxy.Rejected.
func (srv *Server) Rejected() []stats.Rejection {
	var all []stats.Rejection
	for _, t := range srv.Threads {
		s := &t.malformed
		s.mu.Lock()
		for _, r := range s.kept {
			r.Head = bytes.Clone(r.Head)
			all = append(all, r)
		}
		s.mu.Unlock()
	}
	slices.SortStableFunc(all, func(a, b stats.Rejection) int { return b.Time.Compare(a.Time) })
	return all
}
