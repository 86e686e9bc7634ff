package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/google/renameio/v2"
)

// saved is the content of the state file. Without it, nodes that restart together would
// lose the previous epochs that their connections depend on.
type saved struct {
	Cluster string `json:"cluster"`
	list
}

// load reads the state file. An unusable file is logged and ignored, because peers have the
// list as well.
func (c *Cluster) load(v *view) {
	if c.options.StateFile == "" {
		return
	}
	l, err := readSaved(c.options.StateFile, c.options.Name)
	switch {
	case err == nil:
		v.seed, v.seedAgreed = [16]byte(l.Seed), true
		v.merge(l.Epochs)
	case !errors.Is(err, fs.ErrNotExist):
		c.options.Log.Warn("ignoring the saved epochs", "file", c.options.StateFile, "error", err)
	}
}

func readSaved(file, cluster string) (list, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return list{}, err
	}
	var s saved
	if err := json.Unmarshal(text, &s); err != nil {
		return list{}, err
	}
	if s.Cluster != cluster {
		return list{}, fmt.Errorf("they belong to cluster %q", s.Cluster)
	}
	return decodeList(text)
}

func (c *Cluster) save(l list) {
	if c.options.StateFile == "" {
		return
	}
	text, err := json.Marshal(saved{c.options.Name, l})
	if err == nil {
		err = renameio.WriteFile(c.options.StateFile, text, 0o600) // the seed is a secret
	}
	if err != nil {
		c.options.Log.Error("cannot save the epochs", "file", c.options.StateFile, "error", err)
	}
}
