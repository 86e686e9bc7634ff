package tty

import "golang.org/x/sys/unix"

const getMode, setMode = unix.TCGETS, unix.TCSETS

// NoKey disables a control character in Termios.Cc (_POSIX_VDISABLE).
const NoKey = 0
