package handover

import (
	"fmt"
	"runtime/debug"
)

// PanicError is a panic in the handover of one group.
type PanicError struct {
	Value any
	Stack []byte
}

func (e *PanicError) Error() string { return fmt.Sprintf("panicked: %v", e.Value) }

// Contain returns the error of step, or a *PanicError. A handover joins the state of one build and configuration with the
// objects of another, and a fault in a rare combination must not end the other connections of both workers. step must leave
// nothing half changed that the caller cannot close.
func Contain(step func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = &PanicError{r, debug.Stack()}
		}
	}()
	return step()
}
