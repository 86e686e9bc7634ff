//go:build !linux

package admin

import "errors"

// peerCredentials is a stub, because the server runs only on Linux. The package must still compile on other systems,
// where lbctl uses its Client.
func peerCredentials(int) (uid uint32, pid int, err error) { return 0, 0, errors.ErrUnsupported }
