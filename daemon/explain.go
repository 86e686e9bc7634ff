//go:build linux

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/daemon/internal/handler"
	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/stock"
)

// newExplain returns the command that `lbctl explain -c` runs. The command reads and writes the same JSON as the admin
// API.
func newExplain() *cobra.Command {
	c := &cobra.Command{Use: "explain", Hidden: true, Args: usage(cobra.NoArgs)}
	file := configFlag(c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		var q admin.ExplainRequest
		if err := json.NewDecoder(c.InOrStdin()).Decode(&q); err != nil {
			return codedError{exitUsage, fmt.Errorf("read the request of lbctl explain -c: %w", err)}
		}
		cfg, err := parseFile(*file, true)
		if err != nil {
			return err
		}
		// Errors are ignored, because the user may not be able to read keys and passwords. Routing needs only the
		// network lists, and ExplainFile fails if a network list is missing.
		files, _ := cfg.ReadFiles(config.FileOptions{Read: node.Reader(*file), Filters: stock.Check(thisProgram.filters)})
		e, err := handler.ExplainFile(cfg, files, q)
		if errors.As(err, new(*admin.Error)) {
			return codedError{exitUsage, err}
		} else if err != nil {
			return codedError{exitConfig, err}
		}
		return json.NewEncoder(c.OutOrStdout()).Encode(e)
	}
	return c
}
