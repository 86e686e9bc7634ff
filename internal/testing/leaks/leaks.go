// Package leaks fails the tests of a package if they leave goroutines behind.
package leaks

import (
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// Main runs the tests, and exits with status 1 if a goroutine is still there 20 s later. Call it from TestMain.
//
// goleak.VerifyTestMain waits for only 0.4 s. That is too short for libraries that end their goroutines late. For example,
// a server of net/http sleeps for 0.5 s before it closes a connection with an unread body, and memberlist delivers its
// queued messages after Shutdown.
func Main(m *testing.M, options ...goleak.Option) {
	if status := m.Run(); status != 0 {
		os.Exit(status)
	}
	var err error
	poll.Until(20*time.Second, time.Millisecond, func() bool {
		err = goleak.Find(options...)
		return err == nil
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
