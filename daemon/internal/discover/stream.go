package discover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"
)

// reportEvery is the minimum time between two reports from a source that changes often.
const reportEvery = time.Second

// errFindAgain ends a stream and asks for a new lookup. This error does not count as a failure.
var errFindAgain = errors.New("the source no longer has the changes since the last lookup")

// follow decodes JSON values from a response body until the body ends, and passes each value to apply(). If apply() has
// changed something, follow calls report(), at most once per reportEvery. If report() returns true, it is called again
// after reportEvery, even without a new change.
func follow[T any](
	ctx context.Context, body io.Reader, apply func(T) (changed bool, err error), report func() (again bool, err error),
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	values, ended := make(chan T), make(chan error, 1)
	go func() { ended <- decodeAll(ctx, body, values) }()
	var due <-chan time.Time
	var last time.Time
	for {
		select {
		case v := <-values:
			changed, err := apply(v)
			if errors.Is(err, errFindAgain) {
				return nil
			}
			if err != nil {
				return err
			}
			if changed && due == nil {
				due = time.After(reportEvery - time.Since(last))
			}
		case <-due:
			due, last = nil, time.Now()
			again, err := report()
			if err != nil {
				return err
			}
			if again {
				due = time.After(reportEvery)
			}
		case err := <-ended:
			return err
		}
	}
}

// decodeAll sends each JSON value in body to the channel, until body or ctx ends.
func decodeAll[T any](ctx context.Context, body io.Reader, values chan<- T) error {
	counted := &valueLimit{Reader: body}
	limited := &io.LimitedReader{R: counted}
	d := json.NewDecoder(limited)
	for {
		var v T
		limited.N, counted.values = maxReply, 0
		err := d.Decode(&v)
		switch {
		case limited.N <= 0:
			return fmt.Errorf("a change has more than %d bytes", maxReply)
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("read a change: %w", err)
		}
		select {
		case values <- v:
		case <-ctx.Done():
			return nil
		}
		if d.InputOffset() > maxKept {
			return nil // end the watch, so that a full lookup replaces the accumulated state
		}
	}
}
