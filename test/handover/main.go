// Command handover holds the connections of real clients through upgrades of lbd, or through reloads of nginx or HAProxy.
//
// Each client is a pipe: it sends its standard input and prints what it receives, so that this program checks every byte.
// The last line has the verdict. Start at run; rows.go lists the clients, and holder.go has their conversations.
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

type options struct {
	proxy    string
	bin      string // directory of lbd and lbctl
	other    string // directory of the other build
	upgrades int
	reload   bool
	drain    time.Duration // 0: the default of lbd
	patience time.Duration
	logs     string
}

func main() {
	log.SetFlags(0)
	var o options
	flag.StringVar(&o.proxy, "proxy", "lbd", "lbd; or nginx or haproxy, which are reloaded and get no verdict")
	flag.StringVar(&o.bin, "bin", "bin", "directory with lbd and lbctl")
	flag.StringVar(&o.other, "other", "",
		"directory with the lbd of every second upgrade, which must have the same formats (default: this source with other linker flags)")
	flag.IntVar(&o.upgrades, "upgrades", 50, "number of upgrades")
	flag.BoolVar(&o.reload, "reload", false, "reload lbd instead of upgrading it")
	flag.DurationVar(&o.drain, "drain", 0, "drain.timeout (default: that of lbd)")
	flag.DurationVar(&o.patience, "patience", time.Minute, "time limit for old workers to exit, and for a client to make progress")
	flag.StringVar(&o.logs, "logs", "bin/handover-logs", "directory for the configuration and the logs of the proxy")
	short := flag.Bool("short", false, "3 upgrades")
	only := flag.String("only", "", "run the clients whose names match this regular expression")
	flag.Parse()
	if *short {
		o.upgrades = 3
	}
	rig.EndOnInterrupt()
	if err := run(o, *only); err != nil {
		log.Fatalf("handover: %v", err)
	}
}

func run(o options, only string) error {
	selected, err := regexp.Compile(only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	omitted := func(r row) bool { return !selected.MatchString(r.name) }
	moving, lingering := slices.DeleteFunc(movingRows(), omitted), slices.DeleteFunc(lingeringRows(), omitted)
	if len(moving)+len(lingering) == 0 {
		return fmt.Errorf("-only: no client matches %q; test/handover/rows.go has their names", only)
	}
	work, err := install(slices.Concat(moving, lingering))
	if err != nil {
		return err
	}
	if o.other == "" && o.proxy == "lbd" && !o.reload && o.upgrades > 0 {
		o.other, err = buildOther()
		if err != nil {
			return err
		}
	}
	all := report{options: o}
	err = (&experiment{options: o, work: work}).run(moving, &all)
	// A connection that lingers keeps its worker alive, so it gets a proxy of its own.
	o.upgrades, o.drain, o.logs = min(o.upgrades, 2), 2*time.Second, filepath.Join(o.logs, "lingering")
	err = errors.Join(err, (&experiment{options: o, work: work, lingers: true}).run(lingering, &all))
	all.print(os.Stdout)
	return errors.Join(err, all.verdict())
}
