package api

import "errors"

// Public is the text of err for logs, events and read-only surfaces. An error in
// its chain that has a method Public() string, such as Errors, decides the text,
// because the text of the errors around it repeats what it hides.
func Public(err error) string {
	var p interface{ Public() string }
	if errors.As(err, &p) {
		return p.Public()
	}
	return err.Error()
}
