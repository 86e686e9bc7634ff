//go:build linux

package daemon

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/daemon/internal/supervisor"
	"github.com/cirque-lb/lb/l4"
)

func newDetach() *cobra.Command {
	c := &cobra.Command{
		Use: "detach", Short: "Remove lbd's programs and settings from the kernel", Args: usage(cobra.NoArgs),
		Long: "Remove everything that stays after lbd has exited: BPF programs and maps, routes, kernel settings, " +
			"and workers whose supervisor was killed. Stop lbd before you run this command.",
	}
	file := configFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		text, err := thisProgram.originOf(*file).ReadMain()
		if err != nil {
			return err
		}
		config, err := thisProgram.originOf(*file).ParseText(text)
		if err != nil {
			return err
		}
		lock, err := supervisor.Lock(config.Node.RunDir)
		if err != nil {
			return err
		}
		defer lock.Close()
		if killed, err := supervisor.KillAll(config.Node.RunDir); err != nil {
			return err
		} else if killed > 0 {
			fmt.Fprintf(c.OutOrStdout(), "stopped %d workers without a supervisor\n", killed)
		}
		if err := l4.Detach(pathOptions(config)); err != nil {
			return codedError{exitMissing, err}
		}
		fmt.Fprintln(c.OutOrStdout(), "detached", config.Fastpath.Pins)
		return nil
	}
	return c
}
