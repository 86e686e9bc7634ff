package health

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
)

// ownChecks calls the checks of a program. One that ignores its context costs one goroutine for each backend.
type ownChecks struct {
	byName  map[string]func(ctx context.Context, address string) error
	running sync.Map // has the lb.BackendID of each call in progress
}

func (o *ownChecks) probe(ctx context.Context, t Target) (detail string, err error) {
	_, busy := o.running.LoadOrStore(t.ID, true)
	if busy {
		return "", errors.New("the previous call of the check has not returned")
	}
	result := make(chan error, 1)
	go func() {
		err := o.call(ctx, t)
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

// call returns an error of one short line, because it goes into tables and to other nodes.
func (o *ownChecks) call(ctx context.Context, t Target) (err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("panic: %v", v)
		}
		if err != nil {
			err = fmt.Errorf("%.200s", strings.Join(strings.Fields(fmt.Sprint(err)), " "))
		}
	}()
	return o.byName[t.Check.Func](ctx, t.address())
}
