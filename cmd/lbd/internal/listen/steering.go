package listen

import (
	"fmt"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Steer limits the new connections of a group to its live slots. If all or none are live,
// the kernel's hash decides, because clients would hang with an empty group. It needs no
// privileges. With the sk_lookup program of the datapath, this program is not used.
func (g *Group) Steer(live []bool) error {
	if len(g.FDs) == 0 || slices.Equal(live, g.Live) {
		return nil
	}
	if !slices.Contains(live, false) || !slices.Contains(live, true) {
		err := unix.SetsockoptInt(g.FDs[0], unix.SOL_SOCKET, unix.SO_DETACH_REUSEPORT_BPF, 0)
		if err != nil && err != unix.ENOENT {
			return fmt.Errorf("steer %s by the kernel's hash: %w", g.Actual, err)
		}
	} else if err := attach(g.FDs[0], selectionProgram(live)); err != nil {
		return fmt.Errorf("steer %s to its ready slots: %w", g.Actual, err)
	}
	g.Live = slices.Clone(live)
	return nil
}

// maxSteered bounds the program to the kernel's limit of 4096 instructions.
const maxSteered = 2000

// selectionProgram returns a classic BPF program that selects a random live slot. The kernel runs
// it for SYNs, and for the ACKs of SYN cookies, which every slot of the group accepts, so a
// flow need not reach the same slot twice.
func selectionProgram(live []bool) []unix.SockFilter {
	const (
		loadRandom = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		random     = 0xfffff000 + 56 // SKF_AD_OFF + SKF_AD_RANDOM
		modulo     = unix.BPF_ALU | unix.BPF_MOD | unix.BPF_K
		equal      = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		ret        = unix.BPF_RET | unix.BPF_K
	)
	var slots []uint32
	for i, ok := range live {
		if ok && len(slots) < maxSteered {
			slots = append(slots, uint32(i))
		}
	}
	program := []unix.SockFilter{{Code: loadRandom, K: random}, {Code: modulo, K: uint32(len(slots))}}
	for i, slot := range slots[:len(slots)-1] {
		program = append(program,
			unix.SockFilter{Code: equal, Jf: 1, K: uint32(i)},
			unix.SockFilter{Code: ret, K: slot})
	}
	return append(program, unix.SockFilter{Code: ret, K: slots[len(slots)-1]})
}

func attach(fd int, program []unix.SockFilter) error {
	fprog := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
	_, _, errno := unix.Syscall6(unix.SYS_SETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF,
		uintptr(unsafe.Pointer(&fprog)), unsafe.Sizeof(fprog), 0)
	if errno != 0 {
		return errno
	}
	return nil
}
