package engine

import (
	"errors"
	"fmt"
	"time"

	"github.com/cirque-lb/lb"
)

// A reason such as client_timeout says whom lbd was waiting for. The error's text adds that lbd ended the wait, and
// which key would change that.

// limitErrors holds the texts for the reasons that always come from the same keys.
var limitErrors = map[lb.Reason]error{
	lb.ConnectTimeout:  errors.New("lbd stopped waiting for a connection (connections.connect_timeout)"),
	lb.ConnectionLimit: errors.New("lbd is at limits.connections, or at the listener's key connections"),
	lb.ClientLimit:     errors.New("lbd rejected a connection beyond limits.per_client"),
	lb.MemoryLimit:     errors.New("lbd is short of memory (limits.memory)"),
	lb.NoDescriptors:   errors.New("lbd has no file descriptor left (LimitNOFILE)"),
	lb.HeadTooLarge:    errors.New("lbd rejected a head beyond limits.head or limits.fields"),
	lb.BodyTooLarge:    errors.New("lbd rejected a body beyond a filter's limit, such as body.max"),
	lb.Overload:        errors.New("lbd found no room, or gave it to another client (connections.per_backend, .requests, .wait)"),
}

var (
	errClientDeadline = errors.New("lbd stopped waiting at the client's own deadline (grpc-timeout)")
	errManyBlocking   = errors.New("lbd is at its limit of blocking filter phases")
)

// explained returns err, or else the text for the reason, if there is one.
func explained(err error, reason lb.Reason) error {
	if err != nil {
		return err
	}
	return limitErrors[reason]
}

// TimeoutError returns the error for the log line of a wait that a key has ended.
func TimeoutError(waitedFor, key string, after time.Duration) error {
	return fmt.Errorf("lbd stopped waiting for %s after %v (%s)", waitedFor, after, key)
}

// responseTimeoutError names the timeout that has ended the wait for a response's head. extra is Exchange.extraWait.
func (x *Exchange) responseTimeoutError(extra time.Duration) error {
	if extra > 0 {
		return TimeoutError("the response", "timeout.attempt", x.requestTimeout()-extra)
	}
	key, after := "timeout.request", x.longestResponseWait()
	if x.isPatientCall() && after > x.Timeout.Request {
		key = "timeout.tunnel"
	}
	return TimeoutError("the response", key, after)
}
