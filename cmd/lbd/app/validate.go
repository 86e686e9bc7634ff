package app

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/cmd/internal/words"
	"github.com/cirque-lb/lb/cmd/lbd/internal/node"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7"
)

func newValidate() *cobra.Command {
	c := &cobra.Command{
		Use: "validate", Short: "Check a configuration file", Args: usage(cobra.NoArgs),
		Long: "Check a configuration file without applying it, and print all errors. The exit code is 3 if there are any. " +
			"Notes point out valid settings that are probably mistakes, such as routes that no request can reach; they do not change the exit code.",
	}
	file := configFlag(c)
	schema := c.Flags().Bool("schema", false, "print the JSON Schema of configuration files and exit")
	c.RunE = func(c *cobra.Command, _ []string) error {
		if *schema {
			_, err := fmt.Fprintf(c.OutOrStdout(), "%s\n", config.Schema(l7.Check(filters)))
			return err
		}
		text, err := node.ReadSettings(*file)
		if err != nil {
			return node.WithOtherErrors(err, text, config.Options{File: *file, Filters: l7.Check(filters)})
		}
		if err := node.NotBlank(*file, text); err != nil {
			return codedError{exitConfig, err}
		}
		var notes config.Errors
		cfg, err := config.Parse(text, config.Options{File: *file, Filters: l7.Check(filters), Notes: &notes})
		if err != nil {
			return err
		}
		if _, err := cfg.ReadFiles(config.FileOptions{Read: node.Reader(*file), Filters: l7.Check(filters)}); err != nil {
			return err
		}
		if _, err := clusterKeys(cfg, *file); err != nil {
			return err
		}
		_, err = fmt.Fprintf(c.OutOrStdout(), "%s: ok (%s, %s, %s)\n", *file, words.Plural(len(cfg.Listeners), "listener"),
			words.Plural(len(cfg.Routes), "route"), words.Plural(len(cfg.Pools), "pool"))
		if note := node.UnusedObjects(*file, cfg); note != "" {
			fmt.Fprintln(c.ErrOrStderr(), "note: "+note)
		}
		if len(notes) > 0 {
			fmt.Fprintln(c.ErrOrStderr(), notes)
		}
		if node.Silent(cfg) {
			fmt.Fprintln(c.ErrOrStderr(), "note: the file has neither listeners nor services; a reload rejects it while some are running, unless it contains `listeners: {}`")
		}
		return err
	}
	return c
}

// parse parses a document with the filters of this program, like the workers do.
func parse(file string, text []byte) (*config.Config, error) {
	return parseAfter(file, text, nil)
}

// parseAfter is parse for a text that may share routes with the previous configuration.
func parseAfter(file string, text []byte, previous *config.Config) (*config.Config, error) {
	return config.Parse(text, config.Options{File: file, Filters: l7.Check(filters), Previous: previous})
}
