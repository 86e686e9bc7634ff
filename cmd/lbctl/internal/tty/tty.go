// Package tty lets lbctl hide a typed password and react to single keys; by default, a terminal echoes its input
// and delivers whole lines. The password prompt and the live view change its mode, and restore it when they end.
//
// Both need Ctrl-C to keep working and reads that can be abandoned, which golang.org/x/term does not offer. Linux
// and macOS name the calls differently.
package tty

import (
	"os"

	"golang.org/x/sys/unix"
)

// Is reports whether f is a terminal.
func Is(f *os.File) bool {
	_, err := unix.IoctlGetTermios(int(f.Fd()), getMode)
	return err == nil
}

// Change applies edit to the mode of f until the call of restore. It fails if f is no terminal.
func Change(f *os.File, edit func(*unix.Termios)) (restore func(), err error) {
	before, err := unix.IoctlGetTermios(int(f.Fd()), getMode)
	if err != nil {
		return nil, err
	}
	after := *before
	edit(&after)
	if err := unix.IoctlSetTermios(int(f.Fd()), setMode, &after); err != nil {
		return nil, err
	}
	return func() { _ = unix.IoctlSetTermios(int(f.Fd()), setMode, before) }, nil // fails only if the terminal is gone
}
