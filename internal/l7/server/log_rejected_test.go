package server

import (
	"testing"
)

func TestCredentialsOfMalformedRequestsAreHidden(t *testing.T) {
	b := []byte("GET / HTTP/1.1\r\nHost: a\r\nAUTHORIZATION : Basic abc\r\n folded\r\nX: cookie\r\nCookie:a=b\n")
	hideSecrets(b)
	if got, want := string(b), "GET / HTTP/1.1\r\nHost: a\r\nAUTHORIZATION : ***** ***\r\n ******\r\nX: cookie\r\nCookie:***\n"; got != want {
		t.Errorf("got %q", got)
	}
}
