package manual

import (
	"maps"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Flags lists the flags of root and all its subcommands, keyed by command path. In each inner map, a long flag maps to
// its type ("--name": "string"), and a shorthand to its long name ("-n": "name").
func Flags(root *cobra.Command) map[string]map[string]string {
	flags := map[string]string{}
	root.LocalFlags().VisitAll(func(f *pflag.Flag) {
		flags["--"+f.Name] = f.Value.Type()
		if f.Shorthand != "" {
			flags["-"+f.Shorthand] = f.Name
		}
	})
	all := map[string]map[string]string{root.CommandPath(): flags}
	for _, sub := range root.Commands() {
		maps.Copy(all, Flags(sub))
	}
	return all
}
