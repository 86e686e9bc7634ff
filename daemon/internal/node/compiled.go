package node

import (
	"context"
	"fmt"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
)

// LoadCompiled is Load for a configuration that is part of the program. file only names it. No saved generation ever takes
// its place, because that would refer to the functions of another build.
func LoadCompiled(file string, text []byte, filters map[string]func(config.Node) error) (s *State, err error) {
	s = &State{filters: filters, source: source{owner: datadir.OwnedFile, file: file, settings: text, compiled: true}}
	if s.config, err = s.source.parse(filters, nil); err != nil {
		return nil, err
	}
	err = s.openDataDir(s.config.Node.DataDir)
	if err == nil && s.current.Owner == datadir.OwnedDocument {
		err = fmt.Errorf("%s has a shared configuration, which a program with its own Config cannot use; set another Config.Node.DataDir", s.dir.Path)
	}
	if err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// checkEditable rejects the changes of a compiled configuration.
func (n *Node) checkEditable() error {
	if !n.o.State.source.compiled {
		return nil
	}
	return fail(Conflict, "change Program.Config, build the program, and run `lbctl upgrade`", "the configuration is compiled into this program")
}

// AnnounceUpgrade is Upgrade for a compiled configuration, whose next supervisor replaces the workers.
func (n *Node) AnnounceUpgrade(ctx context.Context, a api.ChangeOptions) error {
	return n.changeWorkers(ctx, a, func(context.Context) error {
		n.event(lb.Event{Kind: "node.upgrade", Subject: n.booted.Node.Name, Detail: "by " + a.By})
		return nil
	})
}

// fullState returns the state for workers that replace adopted ones during boot. Unlike the first workers of a node, they
// get traffic at once, so they need the saved health of the backends.
func (n *Node) fullState() state.State {
	n.updateNodeDrain()
	return plan.Derive(n.observeAll()).State
}
