package bpf

import (
	"bytes"
	_ "embed"

	"github.com/cilium/ebpf"
)

//go:embed drops_bpfel.o
var driverDropsCompiled []byte

// DriverDrops is the name of the map in DriverDropsSpec. It counts dropped frames per CPU, keyed by interface index.
const DriverDrops = "driver_drops"

// DriverDropsSpec returns the programs of driver_drops.c for the network namespace with the given inode. The AttachTo
// field of each program names the raw tracepoint to attach it to.
func DriverDropsSpec(namespace uint32) (*ebpf.CollectionSpec, error) {
	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(driverDropsCompiled))
	if err != nil {
		return nil, err
	}
	return spec, spec.Variables["own_namespace"].Set(namespace)
}
