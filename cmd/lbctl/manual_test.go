package main

import (
	"testing"

	"github.com/cirque-lb/lb/internal/manual"
)

func TestTheManualIsThatOfTheCommands(t *testing.T) {
	about := manual.About{Name: "lbctl", Section: "1", Sections: []manual.Section{
		{Head: "Exit status", Terms: [][2]string{
			{"0", "success"}, {"1", "general error"}, {"2", "invalid command line"}, {"3", "invalid configuration"},
			{"4", "--wait timed out, a worker has not confirmed an operator override, or the outcome of a change is unknown"},
			{"5", "object not found, or conflict with the current state"}, {"6", "missing privilege or kernel feature"},
			{"7", "no response from lbd"},
			{"8", "degraded: lbd has a problem that an operator can fix, or a node has not completed a purge or applied a committed change"},
			{"9", "the store of the cluster has no quorum; nothing was changed"},
			{"10", "config diff has found differences"},
		}},
		{
			Head: "Environment",
			Terms: [][2]string{{"LBCTL_ADDR", "path of the admin socket, if --addr is not set"},
				{"NO_COLOR", "disables colours on a terminal"}},
		},
		{Head: "Files", Terms: [][2]string{{"/run/lbd/lbd.sock", "the admin socket, which root and the group lbd-admin can use"}}},
		{Head: "See also", Text: []string{"lbd(8), lbd.yaml(5)"}},
	}}
	root := (&ctl{}).root()
	manual.Check(t, "../../packaging/man/lbctl.1", manual.Roff(root, about))
	manual.Check(t, "../../docs/reference/lbctl.md", manual.Markdown(root, about))
}
