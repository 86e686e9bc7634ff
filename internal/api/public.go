package api

import "errors"

// Public returns the text of err that may appear in logs, events and read-only interfaces. If an error in the chain has
// a method Public() string, only that method's result is used. The wrapping errors are left out, because their text
// repeats the details that the method hides.
func Public(err error) string {
	var p interface{ Public() string }
	if errors.As(err, &p) {
		return p.Public()
	}
	return err.Error()
}
