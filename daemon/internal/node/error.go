package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/cirque-lb/lb/internal/api"
)

// Kind classifies an Error by what a caller can do about it.
type Kind int

// The kinds of errors.
const (
	Internal    Kind = iota // a fault of lbd
	OwnedByFile             // the file owns the objects
	NotFound                // no such backend, pool, node or generation
	Conflict                // the request was made for another generation
	OtherNode               // only the named node can do it
	Busy                    // too many changes wait
	Unwritable              // state could not be saved
	Rejected                // the document or one of its files is invalid
	Unbuilt                 // the workers could not build it or bind its addresses
	NotReady                // the new workers did not become ready
	Invalid                 // the request is malformed
	Late                    // the change is saved, but some workers lack it
	NoQuorum                // the store of the cluster cannot order the change
	Unknown                 // the change may or may not take effect
	Restart                 // lbd stops or is upgraded, and the client repeats the command; see errStopping
)

// Error explains why a request failed, and what to do next.
type Error struct {
	Kind Kind
	Text string
	Hint string
	Err  error // the cause; Text includes its message

	public string // Text without values of the configuration; "": Text has none
	// Workers has the result of each worker if they rejected a change.
	Workers []api.BuildResult
}

func (e *Error) Error() string { return e.Text }

// Public returns the text without values of the configuration, for logs, events and
// read-only interfaces.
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

// errStopping lets the client send its command to the next supervisor. A command that has already had its effect may return
// it only if a second execution changes nothing, as with a drain. Any other must pass its error through afterEffect.
var errStopping = fail(Restart, "repeat the command", "lbd is stopping")

// afterEffect keeps the client from repeating a command that would act twice, such as the restart of a canary.
func afterEffect(err error) error {
	if e, ok := errors.AsType[*Error](err); ok && e.Kind == Restart {
		return fail(Late, "check the result with `lbctl status`", "lbd executed the command, but stopped before it could confirm the effect")
	}
	return err
}

// gaveUp returns the error of a command whose context has ended before it began, or nil. lbd cancels all commands when it stops.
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
