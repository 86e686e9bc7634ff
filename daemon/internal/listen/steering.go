package listen

import (
	"fmt"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Steer directs the group's new connections to its live slots. There are three cases:
//   - All slots are live. The SYN's receive queue determines the slot. On interfaces that do not support this, the
//     kernel's hash is used.
//   - Some slots are live. One of them is picked at random.
//   - No slot is live. The kernel's hash picks among all slots, because clients would hang with an empty group.
//
// Steer needs no privileges. It has no effect while the fast path's sk_lookup program selects the slots.
func (g *Group) Steer(live []bool, interfaces []Interface) error {
	var byQueue []unix.SockFilter
	if !slices.Contains(live, false) {
		byQueue = queueProgram(interfaces, len(live))
	}
	if len(g.FDs) == 0 || slices.Equal(live, g.Live) && slices.Equal(byQueue, g.byQueue) {
		return nil
	}
	// Attaching fails if the program exceeds net.core.optmem_max. The cases below then steer without it.
	g.ByQueue = byQueue != nil && attach(g.FDs[0], byQueue) == nil
	switch {
	case g.ByQueue:
	case !slices.Contains(live, false) || !slices.Contains(live, true):
		err := unix.SetsockoptInt(g.FDs[0], unix.SOL_SOCKET, unix.SO_DETACH_REUSEPORT_BPF, 0)
		if err != nil && err != unix.ENOENT {
			return fmt.Errorf("steer %s by the kernel's hash: %w", g.Actual, err)
		}
	default:
		if err := attach(g.FDs[0], selectionProgram(live)); err != nil {
			return fmt.Errorf("steer %s to its ready slots: %w", g.Actual, err)
		}
	}
	g.Live, g.byQueue = slices.Clone(live), byQueue
	return nil
}

// These are classic BPF opcodes, followed by the special offsets (SKF_AD_OFF + n) from which a program loads the
// interface index, the receive queue and a random number.
const (
	load         = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
	loadConstant = unix.BPF_LD | unix.BPF_IMM
	copyToX      = unix.BPF_MISC | unix.BPF_TAX
	addX         = unix.BPF_ALU | unix.BPF_ADD | unix.BPF_X
	divide       = unix.BPF_ALU | unix.BPF_DIV | unix.BPF_K
	modulo       = unix.BPF_ALU | unix.BPF_MOD | unix.BPF_K
	equal        = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	skip         = unix.BPF_JMP | unix.BPF_JA
	ret          = unix.BPF_RET | unix.BPF_K
	retA         = unix.BPF_RET | unix.BPF_A

	ifindex = 0xfffff000 + 8
	queue   = 0xfffff000 + 24
	random  = 0xfffff000 + 56
)

// maxSteered limits the number of slots in a selectionProgram, to stay within the kernel's 4096 instructions.
const maxSteered = 2000

// selectionProgram returns a classic BPF program that selects a random live slot. A random choice is safe, because a
// flow never needs to get the same slot twice. The kernel runs the program only for a SYN and for an ACK that carries a
// SYN cookie, and any slot can accept such an ACK.
func selectionProgram(live []bool) []unix.SockFilter {
	var slots []uint32
	for i, ok := range live {
		if ok && len(slots) < maxSteered {
			slots = append(slots, uint32(i))
		}
	}
	program := []unix.SockFilter{{Code: load, K: random}, {Code: modulo, K: uint32(len(slots))}}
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
