package listen

import (
	"math"

	"golang.org/x/sys/unix"
)

// queueProgram returns a classic BPF program that selects the slot according to the receive queue on which the SYN
// arrived. Each thread then gets its clients' packets from only a few CPUs. The result is nil if no interface is
// suitable.
//
// With q queues, a SYN on the queue at position p goes to slot (p*slots + random%slots) / q. For example, with 2 queues
// and 4 slots, the first queue feeds slots 0 and 1, and the second feeds slots 2 and 3. All slots get the same share,
// even if the numbers do not divide evenly. The kernel's hash decides for other interfaces and queues.
func queueProgram(interfaces []Interface, slots int) (program []unix.SockFilter) {
	useHash := unix.SockFilter{Code: ret, K: math.MaxUint32}
	for _, in := range interfaces {
		block := []unix.SockFilter{{Code: load, K: random}, {Code: modulo, K: uint32(slots)}, {Code: copyToX}, {Code: load, K: queue}}
		for p, q := range in.Queues {
			block = append(block,
				// The kernel reports the queue number plus 1, and uses 0 if the driver recorded no queue.
				unix.SockFilter{Code: equal, Jf: 4, K: uint32(q.Number + 1)},
				unix.SockFilter{Code: loadConstant, K: uint32(p * slots)},
				unix.SockFilter{Code: addX},
				unix.SockFilter{Code: divide, K: uint32(len(in.Queues))},
				unix.SockFilter{Code: retA})
		}
		block = append(block, useHash)
		if len(program)+len(block)+4 > maxQueueProgram {
			continue
		}
		program = append(program,
			unix.SockFilter{Code: load, K: ifindex},
			unix.SockFilter{Code: equal, Jt: 1, K: uint32(in.Index)},
			unix.SockFilter{Code: skip, K: uint32(len(block))})
		program = append(program, block...)
	}
	if program == nil || slots < 2 {
		return nil
	}
	return append(program, useHash)
}

// maxQueueProgram is the maximum number of instructions that the kernel accepts in a program.
const maxQueueProgram = unix.BPF_MAXINSNS
