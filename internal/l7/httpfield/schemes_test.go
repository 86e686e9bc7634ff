package httpfield

import (
	"testing"
)

func TestSomeSchemesAuthenticateAConnection(t *testing.T) {
	t.Parallel()
	for scheme, want := range map[string]bool{"NTLM": true, "Negotiate": true, "Kerberos": true, "CredSSP": true, "PKU2U": true,
		"GSS-Negotiate": true, "Basic": false, "Bearer": false} {
		if got := HasConnectionScheme(scheme + " YWJj"); got != want {
			t.Errorf("%s: got %v, want %v", scheme, got, want)
		}
	}
}
