package config

import (
	"github.com/cirque-lb/lb/internal/netlist"
)

// Misread returns a Refusal for each place at which the YAML parser does not read what the text says.
func Misread(c *Config, _ map[string][]byte) Errors { return c.misread }

// AmbiguousLists returns a Refusal for each line in the configuration's lists that has a second address or a mask.
func AmbiguousLists(c *Config, files map[string][]byte) (all Errors) {
	for _, name := range c.listsOf(listOfNetworks) {
		for line, network := range netlist.AmbiguousLines(files[Present(files, name)]) {
			e := Refusal(CodeFileContent, name, "write one network on each line, such as 10.0.0.0/8, and begin a comment with #",
				"the line of %s in %s has a second address or a mask", network.Addr(), name)
			e.Line, e.Column = line, 1
			if all = append(all, e); len(all) == maxErrors {
				return all
			}
		}
	}
	return all
}
