/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * A VIP is a local address, so the kernel would offer there every server that listens on all addresses. The sk_lookup
 * program refuses those. The kernel runs it only for packets of no connection, and after the firewall's translations.
 */
#pragma once

#include "vip.h"

#define OPEN_PORTS 262144

/*
 * An address with port and protocol 0 is a VIP whose other ports are closed. The other keys are the exceptions: sockets
 * that are bound to such a VIP, and listeners on all addresses, which have the address 0.0.0.0 or :: (l4/closed_ports.go).
 */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, struct bind_key, __u8, OPEN_PORTS, BPF_F_NO_PREALLOC) open_ports SEC(".maps");

INLINE int is_closed_port(const struct bpf_sk_lookup *ctx, const struct address *local)
{
	struct vip *vip = find_vip(local);
	struct bind_key key = { .address = *local };
	__u64 served;

	if (!vip || ctx->ingress_ifindex == LOOPBACK_IFINDEX)
		return 0;
	/* A backend on this node may listen on all addresses, but not one of a NAT service. */
	served = served_at(vip, be16(ctx->local_port), ctx->protocol);
	if (served != NOT_SERVED && !nat_service(served))
		return 0;
	if (!bpf_map_lookup_elem(&open_ports, &key))
		return 0;
	key.port = ctx->local_port;
	key.protocol = ctx->protocol;
	if (bpf_map_lookup_elem(&open_ports, &key))
		return 0;
	key.address = (struct address){};
	if (bpf_map_lookup_elem(&open_ports, &key))
		return 0;
	key.address = mapped(0);
	return !is_ipv4(local) || !bpf_map_lookup_elem(&open_ports, &key);
}
