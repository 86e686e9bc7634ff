package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/cirque-lb/lb/internal/api"
)

// Kind classifies an Error by what a caller can do about the error.
type Kind int

// The kinds of errors.
const (
	Internal    Kind = iota // a fault of lbd
	OwnedByFile             // the objects can be changed only by editing the configuration file
	NotFound                // no such backend, pool, node or generation
	Conflict                // for example, the request expected a different generation to be running
	OtherNode               // only the named node can execute the command
	Busy                    // too many changes are waiting
	Unwritable              // state could not be saved
	Rejected                // the configuration or one of its files is invalid
	Unbuilt                 // the workers could not build the configuration or bind its addresses
	NotReady                // the new workers did not become ready
	Invalid                 // the request is malformed
	Late                    // the change is saved, but some workers have not applied it
	NoQuorum                // the cluster's store has no quorum, so it cannot commit the change
	Unknown                 // the change may or may not take effect
	Restart                 // lbd is stopping or upgrading, so the client retries; see errStopping
	Forbidden               // the client's socket does not permit the command
)

// Error explains why a request failed, and what to do next.
type Error struct {
	Kind Kind
	Text string
	Hint string
	Err  error // the cause; Text includes the cause's message

	public string // Text without configuration values; empty if Text contains no such values
	// Workers lists each worker's result if the workers rejected a change.
	Workers []api.BuildResult
}

func (e *Error) Error() string { return e.Text }

// Public returns the text without configuration values, for logs, events and read-only interfaces.
func (e *Error) Public() string {
	var about interface{ Public() string }
	switch {
	case e.public != "":
		return e.public
	case errors.As(e.Err, &about):
		return about.Public()
	}
	return e.Text
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// errStopping tells the client to resend its command to the next supervisor, so the command may run twice. That is
// harmless for an idempotent command, such as a drain. A command that is not idempotent must not return errStopping
// once it has taken effect. It converts the error with afterEffect instead.
var errStopping = fail(Restart, "repeat the command", "lbd is stopping")

// afterEffect turns a Restart error into a Late error, so that the client does not repeat a command that would act
// twice, such as restarting a canary.
func afterEffect(err error) error {
	if e, ok := errors.AsType[*Error](err); ok && e.Kind == Restart {
		return fail(Late, "check the result with `lbctl status`",
			"lbd executed the command, but stopped before it could confirm the effect")
	}
	return err
}

// gaveUp returns the error for a command whose context ended before the command could start, or nil if ctx is still
// live. Cancellation is reported as Restart, because lbd cancels all commands when it stops.
func gaveUp(ctx context.Context, why string) error {
	switch err := ctx.Err(); {
	case err == nil:
		return nil
	case errors.Is(err, context.Canceled):
		return &Error{Kind: Restart, Text: errStopping.Text, Hint: errStopping.Hint, Err: err}
	default:
		return because(err, Busy, "try again in a moment", "%s", why)
	}
}

func fail(k Kind, hint, format string, args ...any) *Error {
	return &Error{Kind: k, Hint: hint, Text: fmt.Sprintf(format, args...)}
}

// because returns an Error with a cause. The message of the cause follows the text.
func because(err error, k Kind, hint, format string, args ...any) *Error {
	return &Error{Kind: k, Hint: hint, Text: fmt.Sprintf(format, args...) + ": " + err.Error(), Err: err}
}
