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

// DriverDropsSpec returns the programs of driver_drops.c for the network namespace with this inode. Each belongs
// to the raw tracepoint in its AttachTo.
func DriverDropsSpec(namespace uint32) (*ebpf.CollectionSpec, error) {
	spec, err := ebpf.LoadCollectionSpecFromReader(bytes.NewReader(driverDropsCompiled))
	if err != nil {
		return nil, err
	}
	return spec, spec.Variables["own_namespace"].Set(namespace)
}
