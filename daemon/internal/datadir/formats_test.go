package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

func TestReleasedFormatsKeepTheirMeaning(t *testing.T) {
	golden.Check(t,
		golden.JSON[Record]("data-generation.json"),
		golden.JSON[pointer]("data-current.json"),
		golden.JSON[Overrides]("data-"+overridesFile),
		golden.JSON[map[string][]config.Backend]("data-found.json"),
		golden.Format{Name: "directory.json", Write: writeDirectory, Read: readDirectory},
	)
}

var goldenRecord = Record{
	Generation: state.Generation{Counter: 7, Node: "edge-1"}, Owner: OwnedShared, Objects: "pools: {}",
	Shared: "id", SharedData: []byte("files"),
}

// writeDirectory returns the files of a data directory, by their paths.
func writeDirectory(t *testing.T) []byte {
	d := Dir{Path: t.TempDir()}
	err := errors.Join(d.Commit(goldenRecord, &api.Trial{Back: state.Generation{Counter: 6, Node: "edge-1"}}),
		d.WriteOverrides(Overrides{Listeners: map[string]time.Time{"web": {}}}), d.WriteFound([]byte(`{"app":[]}`)),
		d.Save(filepath.Base(d.seed()), strings.Repeat("01", 16)))
	files := map[string]string{}
	for _, path := range append(golden.Must(filepath.Glob(d.Path+"/*.json")), golden.Must(filepath.Glob(d.Path+"/*/*"))...) {
		files[path[len(d.Path):]] = string(golden.Must(os.ReadFile(path)))
	}
	return golden.Must(json.MarshalIndent(golden.Must(files, err), "", " "))
}

func readDirectory(t *testing.T, text []byte) {
	d := Dir{Path: t.TempDir()}
	var files map[string]string
	err := json.Unmarshal(text, &files)
	for name, content := range files {
		err = errors.Join(err, os.MkdirAll(filepath.Dir(d.Path+name), 0o700), os.WriteFile(d.Path+name, []byte(content), 0o600))
	}
	if err := errors.Join(err, d.CheckFormat()); err != nil {
		t.Fatal(err)
	}
	r, trial, warnings, err := d.Last()
	if err != nil || warnings != nil || r.Generation != goldenRecord.Generation || r.Owner != OwnedShared ||
		trial == nil || trial.Back.Counter != 6 {
		t.Errorf("the generation is %+v, the trial %+v: %v, %v", r, trial, warnings, err)
	}
	if shared, err := d.ReadShared(r.Shared); !bytes.Equal(shared, goldenRecord.SharedData) {
		t.Errorf("the shared files are %q: %v", shared, err)
	}
	if o, warnings, err := d.ReadOverrides(); !slices.Equal(o.Drained(), []string{"web"}) {
		t.Errorf("the overrides are %+v: %v, %v", o, warnings, err)
	}
	if found, warnings := d.ReadFound(); found["app"] == nil {
		t.Errorf("discovery has found %v: %v", found, warnings)
	}
	if seed, warnings := d.OwnSeed(); !bytes.Equal(seed[:], bytes.Repeat([]byte{1}, 16)) {
		t.Errorf("the seed is %x: %v", seed, warnings)
	}
}
