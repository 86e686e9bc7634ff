//go:build !linux

package daemon

import "log"

func runMain(Program) {
	log.Fatal("the daemon needs Linux; build with GOOS=linux, and run the program in a container or a virtual machine")
}
