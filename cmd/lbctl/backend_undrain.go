package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/api"
)

const backendUndrainHelp = `Put a drained or disabled backend back into service, on all nodes. It gets requests once
it has passed its health check again, and the command waits until it has done so on
every live node. In a pool without a check, it gets requests at once.

After --timeout, the command shows the error of the last probe, and exits with code 4.
It undoes nothing, so the backend still gets requests if it passes later.`

func (c *ctl) backendUndrain() *cobra.Command {
	var a api.ChangeOptions
	var node string
	var noWait bool
	var limit time.Duration
	cmd := &cobra.Command{
		Use: "undrain POOL/ADDRESS", Short: "Put a drained or disabled backend back into service", Long: backendUndrainHelp,
		Args: cobra.ExactArgs(1), ValidArgsFunction: c.completeBackend,
	}
	c.nodeFlag(cmd, &node, nodeFlagHelp)
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait for the health check")
	cmd.Flags().DurationVar(&limit, "timeout", drainWait, "how long to wait for the health check")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := backendID(args[0])
		if err != nil {
			return err
		}
		ctx, cancel := withTimeout(cmd)
		defer cancel()
		o := api.BackendOverride{ID: id, Drain: new(false), Disable: new(false), Node: node}
		if err := c.override(ctx, o, a); err != nil {
			return err
		}
		if noWait {
			return c.printResult(o, args[0], "%s is undrained%s", args[0], onNode(node))
		}
		var result string
		err = c.wait(cmd, limit, func() (progress string, done bool, _ error) {
			all, err := c.client().BackendCheck(ctx, args[0])
			result, done = checkResult(all, node)
			return args[0] + " " + result, done, err
		})
		if late, ok := errors.AsType[timeout](err); ok {
			return timeout{fmt.Errorf("%w; it stays undrained, and gets requests when it passes", late.error)}
		}
		if err != nil {
			return err
		}
		return c.printResult(o, args[0], "%s %s%s", args[0], result, onNode(node))
	}
	return ifMatchFlag(cmd, &a)
}

// checkResult describes an undrained backend, as in "gets new requests", and reports whether the wait for its check is
// over. It covers all reachable nodes, unless the argument `only` names one.
func checkResult(all []api.CheckProgress, only string) (result string, done bool) {
	for _, p := range all {
		switch {
		case only != "" && p.Node != only:
		case p.State == api.CheckWaiting, p.State == api.CheckPending:
			if len(all) == 1 {
				return "has not passed its check: " + p.Detail, false
			}
			return "has not passed its check on " + p.Node + ": " + p.Detail, false
		case p.State == api.CheckPassed:
			result = "gets new requests"
		case p.State == api.CheckUnused && result == "":
			result = "is undrained, but " + p.Detail
		}
	}
	if result == "" {
		return "cannot be checked, because " + only + " is unreachable", false
	}
	return result, true
}
