//go:build linux

package daemon

import (
	"os"
	"strings"
)

// acceptNegativeSerials lets crypto/x509 read certificates with a negative serial number. Some tools create such
// certificates, and RFC 5280, section 4.1.2.2, recommends accepting them. The code sets GODEBUG, because a go:debug
// line would not apply to other programs that call Main. A value that the operator sets in GODEBUG takes precedence.
func acceptNegativeSerials() {
	const name = "x509negativeserial="
	if set := os.Getenv("GODEBUG"); !strings.Contains(set, name) {
		_ = os.Setenv("GODEBUG", strings.TrimPrefix(set+","+name+"1", ",")) // cannot fail: the name and the value are valid
	}
}
