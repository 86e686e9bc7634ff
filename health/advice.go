package health

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
)

// statusError is a response whose status the check does not expect.
type statusError struct {
	error
	status int
}

// withRequest adds the request of an HTTP or gRPC check to the check's error. The query and the header values are
// omitted, because they may be credentials.
func (t Target) withRequest(err error) error {
	var request string
	switch c := t.Check; {
	case c.HTTP != "":
		path, _, _ := strings.Cut(c.HTTP, "?")
		request = cmp.Or(c.Method, "GET") + " " + path
	case c.GRPC != nil:
		request = fmt.Sprintf("Health/Check for %q", *c.GRPC)
	default:
		return err
	}
	headers := append([]string{"Host " + t.host()}, slices.Sorted(maps.Keys(t.Check.Headers))...)
	return fmt.Errorf("%w (sent %s with %s)", err, request, strings.Join(headers, ", "))
}

// fixFor returns advice if a failure suggests that the backend works, and that the check merely addresses the backend
// wrongly. For other failures, the result is "".
func (t Target) fixFor(err error) string {
	var response statusError
	var refused refusedError
	isSocket := strings.HasPrefix(t.address(), "unix:")
	switch {
	case errors.As(err, &refused) && errors.Is(refused.error, errNoCheck):
		return "the check resumes when Program.Pools sets the pool again"
	case isSocket && errors.Is(err, syscall.EACCES):
		return "add the user of the workers to the socket's group, as in `usermod -aG www-data lbd`, " +
			"then run `lbctl upgrade`; a container needs --group-add"
	case isSocket && errors.Is(err, syscall.ENOENT):
		return "start the backend, or correct the path; a container needs the socket's folder as a volume"
	case errors.As(err, &response) && (response.status == 400 || response.status == 421 || response.status/100 == 3):
		return "the backend may require its public name and HTTPS: set `host: NAME` and `headers: { x-forwarded-proto: " +
			"https }` in the check, or check another path"
	}
	return ""
}
