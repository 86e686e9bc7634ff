package l4

import (
	"testing"

	"github.com/cirque-lb/lb/internal/privilege"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func TestWithoutPrivilegesTheReasonIsThatTheFastPathNeedsRoot(t *testing.T) {
	var user *privilege.User
	if testenv.Has(testenv.OtherUsers) {
		user = &privilege.User{UID: 65001, GID: 65001}
	}
	var why string
	err := privilege.As(user, func() error {
		why = (&Datapath{options: Options{Pins: "/lbd-test/pins"}}).load().Error()
		return nil
	})
	if err != nil || why != "it needs root" {
		t.Errorf("got %q, %v", why, err)
	}
}
