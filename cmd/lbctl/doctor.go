package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/cmd/lbctl/internal/doctor"
	"github.com/cirque-lb/lb/internal/words"
)

func (c *ctl) doctor() *cobra.Command {
	var file string
	var interfaces []string
	cmd := &cobra.Command{
		Use: "doctor", Short: "Check whether this host meets the requirements, and show fixes", Args: cobra.NoArgs,
		Long: `Check this host: kernel, BTF, bpffs, capabilities, XDP, sysctls, ports and file
limits. The checks also work before lbd is started. If lbd is running, they include
its listeners and VIPs, and read its configuration file unless -c names another.

The exit code is 6 if the configuration needs a privilege or kernel feature that is
missing. It is 1 if another check fails.`,
	}
	cmd.Flags().StringVarP(&file, "config", "c", "/etc/lbd/lbd.yaml", "check the requirements of this configuration file")
	cmd.Flags().StringSliceVar(&interfaces, "interface", nil, "network interfaces to check for XDP (default: fastpath.interfaces)")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		found := doctor.Examine(cmd.Context(), doctor.Options{
			File: file, FileRequired: cmd.Flags().Changed("config"), Interfaces: interfaces, Socket: c.socket(), Status: c.client().Status,
		})
		t := &table{heads: []string{"RESULT", "CHECK", "FOUND", "FIX"}}
		for _, f := range found {
			t.add(f.Check, f.Result, f.Check, f.Found, f.Fix)
		}
		if err := c.show(found, t); err != nil {
			return err
		}
		return diagnosis(found)
	}
	return cmd
}

func diagnosis(found []doctor.Finding) error {
	failed, lacks := 0, 0
	for _, f := range found {
		if f.Result == "fail" {
			failed++
			if f.Lacks {
				lacks++
			}
		}
	}
	switch {
	case lacks > 0:
		return missing{fmt.Errorf("%s; see the FIX column", words.Plural(failed, "check")+" failed")}
	case failed > 0:
		return fmt.Errorf("%s; see the FIX column", words.Plural(failed, "check")+" failed")
	}
	return nil
}
