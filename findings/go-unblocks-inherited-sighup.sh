#!/bin/bash
# A daemon that upgrades itself blocks its signals before execve, so that they wait until the new program has
# handlers. The documentation of os/signal lists the signals that Go unblocks nevertheless, such as SIGILL and
# SIGCHLD. The list lacks SIGHUP, SIGINT and SIGTERM, but the runtime unblocks them before main. So a reload
# that arrives during the upgrade ends the process. SIGUSR1 waits for signal.Notify, as expected.
# Version: Go 1.26.8. Output:
#   USR1: received user defined signal 1
#   HUP: ended by signal 1
#   INT: ended by signal 2
#   TERM: ended by signal 15
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH=$dir/go GOFLAGS="-modcacherw -trimpath" CGO_ENABLED=0 GOTOOLCHAIN=go1.26.8

cat >main.go <<'GO'
package main

import (
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"
)

func main() {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM)
	select {
	case s := <-signals:
		fmt.Print("received ", s)
	case <-time.After(5 * time.Second):
	}
}
GO
go build -o daemon main.go

seen=$(python3 -I - <<'PYTHON'
import os, signal, subprocess

for name in "USR1", "HUP", "INT", "TERM":
    number = signal.Signals["SIG" + name]

    def leave_pending():
        signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_BLOCK, [number])
        os.kill(os.getpid(), number)

    run = subprocess.run("./daemon", preexec_fn=leave_pending, capture_output=True, text=True)
    print(f"{name}:", run.stdout or f"ended by signal {-run.returncode}")
PYTHON
)
echo "$seen"
[ "$seen" = "USR1: received user defined signal 1
HUP: ended by signal 1
INT: ended by signal 2
TERM: ended by signal 15" ]
