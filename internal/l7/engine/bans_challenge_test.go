package engine

import (
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestOnlyAChallengeForAPasswordExcusesARequestWithABody(t *testing.T) {
	for value, want := range map[string]bool{`Basic realm="a"`: true, "Negotiate, NTLM": true, "Bearer": false} {
		res := &l7.Response{Status: 401, Header: l7.Header{{Name: "WWW-Authenticate", Value: value}}}
		if got := isChallenge(&l7.Request{Method: "POST", Length: 20}, res); got != want {
			t.Errorf("%s counts as a challenge: %t", value, got)
		}
	}
}
