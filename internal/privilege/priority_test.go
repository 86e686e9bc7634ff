package privilege

import (
	"errors"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestAChildDoesNotInheritTheRaisedPriority(t *testing.T) {
	mayRaise := onDisposableThread(func() error { return unix.Setpriority(unix.PRIO_PROCESS, 0, raisedNice) }) == nil
	want := niceOf(0)
	if want == 0 && mayRaise {
		want = raisedNice
	}
	RaisePriority()
	if got := niceOf(os.Getpid()); got != want || niceOf(0) != want {
		t.Fatalf("the nice value is %d, want %d", got, want)
	}
	var out strings.Builder
	child := exec.Command("nice")
	child.Stdout = &out
	if err := errors.Join(Start(child, false, nil, nil), child.Wait()); err != nil {
		t.Fatal(err)
	}
	if got, err := strconv.Atoi(strings.TrimSpace(out.String())); err != nil || want < 0 && got <= want || want >= 0 && got != want {
		t.Errorf("a process with the nice value %d has a child with %q", want, out.String())
	}
}
