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

// Contain runs one step of a handover and returns its error. It turns a panic into a *PanicError. The caller must be
// able to clean up after a step that stopped halfway.
//
// A handover moves state between different builds and configurations, so some bugs show up only in rare combinations.
// Such a bug must not crash the worker, which would end all its other connections.
func Contain(step func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = &PanicError{r, debug.Stack()}
		}
	}()
	return step()
}
