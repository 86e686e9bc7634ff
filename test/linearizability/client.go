package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	usualBackends = 16                     // clients remove more often than they add above this number
	readEvery     = time.Second            // interval for the client that only reads
	afterFailure  = 250 * time.Millisecond // pause of a client
)

// Exit codes of lbctl.
const (
	exitInvalid  = 3
	exitUnknown  = 4
	exitConflict = 5
	exitNoDaemon = 7
	exitLagging  = 8 // committed, but a node does not use the change yet
	exitNoQuorum = 9
)

// client runs one lbctl after the other on a node.
type client struct {
	id      int
	site    *site
	node    *host
	history *history

	backends   []string // the backends last read, without firstBackend and those that this client has removed
	generation string   // the generation last read, such as 42@n1
}

func (c *client) run(ctx context.Context) {
	for ctx.Err() == nil {
		if op := c.next(); op.Outcome == rejected || op.Outcome == unknown {
			time.Sleep(afterFailure)
		}
	}
}

// runReads only reads, because the other clients of a node without a quorum spend most of the fault in one write.
func (c *client) runReads(ctx context.Context) {
	for ctx.Err() == nil {
		c.read()
		time.Sleep(readEvery)
	}
}

// next executes a random operation.
func (c *client) next() operation {
	switch choice := rand.N(10); {
	case choice < 1:
		return c.read()
	case choice < 4:
		if op := c.read(); op.Outcome != done {
			return op
		}
		return c.write(c.generation)
	}
	return c.write("")
}

var addresses = regexp.MustCompile(`10\.[12]\d\d\.\d+\.\d+:80\b`)

func (c *client) read() operation {
	var shown struct {
		Generation, Text string
		Stale            bool
	}
	op, code := c.execute(operation{Kind: read}, "", &shown, "config", "show")
	op.Outcome = rejected
	if code == 0 && !shown.Stale && strings.Contains(shown.Text, firstBackend) { // a new node has no document yet
		op.Outcome, op.Generation = done, number(shown.Generation)
		op.Backends = slices.Sorted(slices.Values(addresses.FindAllString(shown.Text, -1)))
		c.backends, c.generation = slices.Clone(op.Backends), shown.Generation
	}
	c.history.record(op)
	return op
}

// write adds or removes a backend, if the generation matches or is "".
func (c *client) write(match string) operation {
	op, text := operation{Kind: add, Match: number(match)}, ""
	if rand.N(2*usualBackends) < len(c.backends) {
		i := rand.N(len(c.backends))
		op.Kind, op.Address = remove, c.backends[i]
		c.backends = slices.Delete(c.backends, i, i+1)
	} else {
		op.Address = c.history.newAddress()
	}
	args := []string{"backend", string(op.Kind), "app/" + op.Address}
	if op.Kind == add && match != "" && rand.N(2) == 0 {
		op.Kind, op.Backends = replace, slices.Sorted(slices.Values(append(slices.Clone(c.backends), op.Address)))
		args, text = []string{"config", "apply", "-f", "-"}, objects(op.Backends)
	}
	if match != "" {
		args = append(args, "--if-match", match)
	}
	var applied struct {
		Generation string
		Changed    bool
	}
	op, code := c.execute(op, text, &applied, args...)
	op.Unexpected = !expected(code)
	op.Outcome = outcomeOf(code, op.Error)
	if op.Outcome == done {
		op.Generation, op.Changed = number(applied.Generation), applied.Changed
	}
	c.history.record(op)
	return op
}

// outcomeOf holds lbctl to its documented exit codes.
func outcomeOf(code int, message string) outcome {
	switch {
	case code == 0, code == exitLagging:
		return done
	case code == exitConflict && strings.Contains(message, "is based on generation"):
		return mismatch
	case code == exitInvalid, code == exitConflict, code == exitNoQuorum, code == exitNoDaemon && strings.Contains(message, ": connect: "):
		return rejected
	}
	return unknown
}

// expected reports whether the faults of a run justify the exit code of a write.
func expected(code int) bool {
	return slices.Contains([]int{0, exitInvalid, exitUnknown, exitConflict, exitNoDaemon, exitLagging, exitNoQuorum}, code)
}

// execute runs lbctl, decodes its result, and returns the operation with its times, and the exit code.
func (c *client) execute(op operation, input string, result any, args ...string) (operation, int) {
	var out, message bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := c.site.Node(c.node.name).CtlCommand(ctx, append(args, "-o", "json")...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &out, &message
	op.Client, op.Node, op.Call = c.id, c.node.name, c.history.now()
	err := cmd.Run()
	op.Return = c.history.now()
	code := cmd.ProcessState.ExitCode()
	if code == 0 || code == exitLagging {
		if invalid := json.Unmarshal(out.Bytes(), result); invalid != nil {
			err, code = invalid, -1
		}
	}
	if err != nil {
		op.Error = fmt.Sprintf("%v: %s", err, bytes.TrimSpace(message.Bytes()))
	}
	return op, code
}

// number returns the counter of a generation, such as 42 of 42@n1; 0 if there is none.
func number(generation string) uint64 {
	counter, _, _ := strings.Cut(generation, "@")
	n, _ := strconv.ParseUint(counter, 10, 64)
	return n
}
