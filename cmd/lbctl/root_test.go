package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestARequestLastsWhileTheDaemonResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hangs := time.Now().Add(time.Hour)
		ctx, cancel := whileAlive(t.Context(), func(ctx context.Context) error {
			if time.Now().After(hangs) {
				<-ctx.Done()
			}
			return ctx.Err()
		})
		defer cancel()
		<-ctx.Done()
		if late := time.Since(hangs); late != requestTimeout || !errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
			t.Errorf("the request ends %v after the daemon, with %v", late, context.Cause(ctx))
		}
	})
}
