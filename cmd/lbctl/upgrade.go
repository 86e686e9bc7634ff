package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/cmd/internal/admin"
	"github.com/cirque-lb/lb/cmd/internal/words"
	"github.com/cirque-lb/lb/internal/api"
)

func (c *ctl) upgrade() *cobra.Command {
	var o admin.UpgradeRequest
	var a api.ChangeOptions
	var wait bool
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "upgrade", Short: "Replace the workers and lbd with a new binary", Args: cobra.NoArgs,
		Long: `Start new workers, hand them the listeners and drain the old workers. Plain HTTP/1
and TCP connections move to the new workers. TLS, HTTP/2 and HTTP/3 connections close
after their requests, and at drain.timeout in any case. If the new workers are not
ready in time, the old ones keep serving and the command reports the reason.

The binary runs as lbd's user. Therefore the file, its parent directories and any
links in the path must belong to root or to that user, and other users must not
have write permission.`,
	}
	cmd.Flags().StringVar(&o.Binary, "binary", "", "path of the new lbd (default: the path of the running lbd)")
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the old workers have exited; exit with code 4 after --timeout")
	cmd.Flags().DurationVar(&limit, "timeout", 2*time.Minute, "time limit of --wait")
	cmd.MarkFlagFilename("binary")
	ifMatchFlag(cmd, &a)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if o.Binary != "" {
			path, err := filepath.Abs(o.Binary)
			if err != nil {
				return err
			}
			o.Binary = path
		}
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		err := c.withProgress("starting the new workers", func() error { return c.client().Upgrade(ctx, o, a) })
		if err != nil {
			return err
		}
		if !wait {
			return c.printResult(o, o.Binary, "the new workers are serving; the old workers are draining")
		}
		if err := c.awaitOldWorkers(cmd, limit); err != nil {
			return err
		}
		return c.printResult(o, o.Binary, "the new workers are serving; the old workers have exited")
	}
	return cmd
}

func (c *ctl) awaitOldWorkers(cmd *cobra.Command, limit time.Duration) error {
	err := c.wait(cmd, limit, func() (string, bool, error) {
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		s, err := c.client().Status(ctx)
		old := 0 // a starting supervisor does not list them yet
		for _, w := range s.Workers {
			if w.State == "draining" {
				old++
			}
		}
		return words.Plural(old, "old worker") + " draining", s.State != "starting" && old == 0, err
	})
	if late := (timeout{}); errors.As(err, &late) {
		return timeout{fmt.Errorf("%w; the new workers are serving, and the old ones exit after drain.timeout at most", late.error)}
	}
	return err
}

func workerTable(all []api.Worker) *table {
	t := &table{narrow: 6, heads: []string{"WORKER", "PID", "STATE", "CONNECTIONS", "VERSION", "SINCE", "GENERATION", "SLOTS", "RESTARTS", "DETAIL"}}
	for _, w := range all {
		t.add(w.Name, w.Name, w.PID, w.State, w.Connections, w.Version, age(w.Since), w.Generation, w.Slots, w.Restarts, w.Detail)
	}
	return t
}
