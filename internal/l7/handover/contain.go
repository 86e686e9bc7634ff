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

// Contain calls step and returns its error, or a *PanicError if step panics. A handover loads state from one build and
// configuration into another, so a bug may show up only in a rare combination. Such a bug must not crash a worker and
// end all its other connections. If step panics halfway, the caller must still be able to close what it left behind.
func Contain(step func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = &PanicError{r, debug.Stack()}
		}
	}()
	return step()
}
