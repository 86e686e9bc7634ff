package manual

import (
	"maps"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Flags lists the flags of root and all its subcommands, keyed by command path. Each inner map gives the type of a long
// flag such as "--name", and the long name of a shorthand such as "-n".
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
