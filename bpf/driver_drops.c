//go:build ignore

/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Counts the frames that the XDP program has sent, and that the kernel or a driver then drops: the
 * transmit ring is full, or the device accepts no frames from XDP. Only tracepoints report that
 * (include/trace/events/xdp.h). They fire for all network namespaces.
 */
#include "kernel.h"

#define INTERFACES 1024

/* The loader finds the offsets of these fields by BTF. */
struct ns_common { unsigned int inum; } __attribute__((preserve_access_index));
struct net { struct ns_common ns; } __attribute__((preserve_access_index));
typedef struct { struct net *net; } __attribute__((preserve_access_index)) possible_net_t;
struct net_device { int ifindex; possible_net_t nd_net; } __attribute__((preserve_access_index));

/* The inode of the network namespace of lbd. */
volatile const __u32 own_namespace;

/* Dropped frames, keyed by interface index. */
MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_HASH, __u32, __u64, INTERFACES, 0) driver_drops SEC(".maps");

INLINE int count_drops(__u64 device, __u64 frames)
{
	const struct net_device *dev = (void *)device;
	__u32 namespace, ifindex;
	const struct net *net;
	__u64 *count;

	if (!frames || bpf_probe_read_kernel(&net, sizeof(net), &dev->nd_net.net) ||
	    bpf_probe_read_kernel(&namespace, sizeof(namespace), &net->ns.inum) || namespace != own_namespace ||
	    bpf_probe_read_kernel(&ifindex, sizeof(ifindex), &dev->ifindex))
		return 0;
	count = bpf_map_lookup_elem(&driver_drops, &ifindex);
	if (count)
		*count += frames;
	else
		bpf_map_update_elem(&driver_drops, &ifindex, &frames, BPF_ANY);
	return 0;
}

/* Arguments: device, program, action. A failed XDP_REDIRECT also fires xdp_redirect_err. */
SEC("raw_tp/xdp_exception")
int failed_tx(__u64 *args)
{
	return count_drops(args[0], (__u32)args[2] == XDP_TX);
}

/* Arguments: device, sent, dropped. veth sends the frames of XDP_TX in batches. */
SEC("raw_tp/xdp_bulk_tx")
int sent_batch(__u64 *args)
{
	return count_drops(args[0], (__u32)args[2]);
}

/* Arguments: the receiving device, and more. */
SEC("raw_tp/xdp_redirect_err")
int failed_redirect(__u64 *args)
{
	return count_drops(args[0], 1);
}

/* Arguments: the receiving device, the sending one, sent, dropped. It fires once for up to 16 frames. */
SEC("raw_tp/xdp_devmap_xmit")
int redirected_batch(__u64 *args)
{
	return count_drops(args[0], (__u32)args[3]);
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
