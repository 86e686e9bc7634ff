package health

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/cirque-lb/lb/internal/api"
)

var errNoCheck = errors.New("this program has no check")

// ownChecks runs the custom checks of Options.Func. It allows only one call per backend at a time, so goroutines do
// not pile up if a check ignores its context and hangs.
type ownChecks struct {
	byName  func(string) func(ctx context.Context, address string) error
	running sync.Map // set of the lb.BackendIDs with a call in progress
}

func (o *ownChecks) probe(ctx context.Context, t Target) (detail string, err error) {
	check := o.byName(t.Check.Func)
	if check == nil { // the configuration was made by an earlier process, so this says nothing about the backend
		return "", refusedError{fmt.Errorf("%w %q", errNoCheck, t.Check.Func), api.NotProbed}
	}
	_, busy := o.running.LoadOrStore(t.ID, true)
	if busy {
		return "", errors.New("the previous call of the check has not returned")
	}
	result := make(chan error, 1)
	go func() {
		err := callCheck(ctx, check, t.address())
		o.running.Delete(t.ID)
		result <- err
	}()
	select {
	case err := <-result:
		return "passed", err
	case <-ctx.Done():
		return "", fmt.Errorf("the check did not return within %v", t.Check.Timeout)
	}
}

// callCheck runs the check, and reduces any error to one short line, because the text is shown in tables and sent to other
// nodes.
func callCheck(ctx context.Context, check func(context.Context, string) error, address string) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("panic: %v", v)
		}
		if err != nil {
			err = fmt.Errorf("%.200s", strings.Join(strings.Fields(fmt.Sprint(err)), " "))
		}
	}()
	return check(ctx, address)
}
