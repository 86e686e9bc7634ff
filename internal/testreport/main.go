// Command testreport runs `go test -json`, and prints the results as go test does without that flag: a line per
// package, and the output of failed tests. It adds a line of progress every 15 s, and ends with the reasons why tests
// were skipped and the numbers of passed, failed and skipped tests.
//
//	testreport [-skips FILE] go test -json PACKAGES
//
// FILE lists the accepted skips, each by the beginning of its message; # begins a comment line. The
// exit code is 1 if go test fails, or if a test is skipped for a reason that FILE does not list.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"
)

func main() {
	list := flag.String("skips", "", "fail on a skip that this `file` does not list")
	flag.Parse()
	if err := run(os.Stdout, *list, flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "testreport:", err)
		os.Exit(1)
	}
}

// run executes the command. The list argument is the path of the file of accepted skips, or "" to accept all skips.
func run(out io.Writer, list string, command []string) error {
	if len(command) == 0 {
		return errors.New("usage: testreport [-skips FILE] go test -json PACKAGES")
	}
	accepted, err := readAccepted(list)
	if err != nil {
		return err
	}
	c := exec.Command(command[0], command[1:]...)
	c.Stderr = os.Stderr
	events, err := c.StdoutPipe()
	if err != nil {
		return err
	}
	if err := c.Start(); err != nil {
		return err
	}
	r := newReport(out)
	var progress sync.WaitGroup
	done := make(chan struct{})
	progress.Go(func() { r.printProgress(15*time.Second, done) })
	err = r.read(events)
	close(done)
	progress.Wait()
	if failed := c.Wait(); failed != nil {
		fmt.Fprintln(out, "FAIL")
		err = errors.Join(err, fmt.Errorf("go test: %w", failed))
	}
	r.skips.printSummary(out)
	if n := r.skips.printRejected(out, accepted); n > 0 {
		err = errors.Join(err,
			fmt.Errorf("%s does not list %d of the skips: install what these tests lack, or add their messages with a reason", list, n))
	}
	fmt.Fprintln(out, r.counts())
	return err
}
