package node

import (
	"fmt"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/config"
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
func (lc *Lifecycle) checkEditable() error {
	if !lc.state.source.compiled {
		return nil
	}
	return fail(Conflict, "change Program.Config, build the program, and run `lbctl upgrade`", "the configuration is compiled into this program")
}
