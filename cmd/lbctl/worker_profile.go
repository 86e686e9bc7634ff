package main

import (
	"context"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/api"
)

func (c *ctl) workerProfile() *cobra.Command {
	var r api.ProfileRequest
	var file string
	cmd := &cobra.Command{
		Use: "profile [WORKER]", Short: "Write a profile of a worker for go tool pprof", Args: cobra.MaximumNArgs(1),
		ValidArgsFunction: c.completeWorker,
		Long: `Write a profile of the Go runtime in a worker, by default in the first one. It
includes the filters and handlers of your own program. The worker keeps serving, and
records one profile at a time.`,
		Example: `  lbctl worker profile -w cpu.prof
  lbctl worker profile 1.0 --kind heap -w heap.prof`,
	}
	cmd.Flags().StringVarP(&file, "write", "w", "", "output file")
	cmd.Flags().StringVar(&r.Kind, "kind", "cpu", "cpu, heap, allocs, goroutine, block or mutex")
	cmd.Flags().IntVar(&r.Seconds, "seconds", api.DefaultProfileSeconds, "duration of a cpu, block or mutex profile, at most 300")
	cmd.MarkFlagRequired("write")
	cmd.RegisterFlagCompletionFunc("kind", cobra.FixedCompletions(api.ProfileKinds, cobra.ShellCompDirectiveNoFileComp))
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			r.Worker = args[0]
		}
		ctx, cancel := context.WithTimeout(cmd.Context(), time.Duration(max(r.Seconds, 0))*time.Second+time.Minute)
		defer cancel()
		p, err := c.client().Profile(ctx, r)
		if err != nil {
			return err
		}
		if err := os.WriteFile(file, p.Data, 0o600); err != nil {
			return err
		}
		c.printError("`go tool pprof %s` shows the profile of worker %s", file, p.Worker)
		return nil
	}
	return cmd
}
