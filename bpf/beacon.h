/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * A node whose peers do not answer its heartbeats sends beacons along the clients' path. A beacon is a datagram to an
 * unused port of a VIP (l4/beacons.go). This file consumes beacons before they reach the host's firewall.
 */
#pragma once

#include "parse.h"

struct beacon {
	struct udphdr udp;
	__u32 token[2];		/* names the sender; derived from the secret seed */
};

/* The tokens that user space waits for. The value is 1 if a beacon has arrived. */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, __u64, __u32, PEERS, BPF_F_NO_PREALLOC) beacons SEC(".maps");

/* Returns the result for a datagram to a port that is not served. l4 is the offset of its UDP header. */
__attribute__((noinline)) int to_closed_port(struct xdp_md *ctx, __u32 l4)
{
	const struct beacon *b = header_at(ctx, l4, sizeof(*b));
	__u32 *arrived;
	__u64 token;

	if (!b || b->udp.len != be16(sizeof(*b)))
		return pass_or_drop(REASON_NO_PORT);
	token = b->token[0] | (__u64)b->token[1] << 32;
	arrived = bpf_map_lookup_elem(&beacons, &token);
	if (!arrived)
		return pass_or_drop(REASON_NO_PORT);
	*arrived = 1;
	return pass_or_drop(REASON_BEACON);
}
