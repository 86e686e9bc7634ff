//go:build !linux

package doctor

import (
	"context"
	"runtime"
)

// Examine reports that lbd cannot run on this system.
func Examine(context.Context, Options) []Finding {
	return []Finding{bad("kernel", "lbd needs Linux, and this is "+runtime.GOOS, "run lbctl doctor on the host of lbd")}
}
