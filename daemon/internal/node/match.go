package node

import (
	"github.com/cirque-lb/lb/internal/api"
)

// checkMatch rejects a change that was requested for a generation other than the running generation.
func checkMatch(a api.ChangeOptions, now Generation) error {
	if a.Match == "" || a.Match == now.String() {
		return nil
	}
	return fail(Conflict, "repeat the edit on the current configuration, which `lbctl config show` prints",
		"the edit is based on generation %s, but %s is running", a.Match, now)
}
