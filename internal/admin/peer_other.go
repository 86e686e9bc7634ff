//go:build !linux

package admin

import "errors"

// The server runs only on Linux. lbctl needs the client of this package on other systems too.
func peerCredentials(int) (uid uint32, pid int, err error) { return 0, 0, errors.ErrUnsupported }
