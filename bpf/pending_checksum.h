/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * A veth hands over packets whose TCP or UDP checksum the sender has left to a card. The kernel remembers that in the
 * skb, which is gone once native XDP sends the frame on. So on a veth, the program finishes such checksums. It knows
 * them by their value, the sum of the pseudo header. A complete checksum that happens to have this value stays the same.
 */
#pragma once

#include "encap.h"

#define MOST_CHUNKS (0x10000 / SOCKET_PREFIX)

/* Notes whether the checksum of an arriving packet is pending. */
__attribute__((noinline)) int note_pending_checksum(struct xdp_md *ctx)
{
	struct scratch *scratch = this_scratch();
	struct cursor c = frame_of(ctx);
	struct transport t;
	struct packet p;
	__be16 type = take_ethernet(&c, &p), *checksum;

	if (!scratch)
		return 0;	/* unreachable */
	scratch->pending.length = 0;
	if ((type != be16(ETH_P_IP) && type != be16(ETH_P_IPV6)) || !find_transport(&c, &t) ||
	    (t.protocol != IPPROTO_TCP && t.protocol != IPPROTO_UDP))
		return 0;
	scratch->pending.at = t.protocol == IPPROTO_TCP ? __builtin_offsetof(struct tcphdr, check) :
							  __builtin_offsetof(struct udphdr, check);
	skip(&c, scratch->pending.at, 0x1f);
	checksum = take(&c, sizeof(*checksum));
	if (checksum && *checksum == sum16(t.pseudo)) {
		scratch->pending.length = t.length;
		scratch->pending.value = *checksum;
	}
	return 0;
}

/* Adds the next bytes of the frame to a sum. The verifier checks this once, instead of once per round of a loop. */
__attribute__((noinline)) __u32 add_chunk(struct xdp_md *ctx, __u32 offset, __u32 sum)
{
	struct scratch *scratch = this_scratch();
	__u64 last = bpf_xdp_get_buff_len(ctx) - offset - 1;

	if (!scratch)
		return sum;	/* unreachable */
	if (last >= SOCKET_PREFIX)
		last = SOCKET_PREFIX - 1;
	asm volatile("" : "+r"(last));	/* else clang removes the mask */
	last &= SOCKET_PREFIX - 1;
	scratch->socket[last / 4] = 0;	/* pads to a whole word */
	bpf_xdp_load_bytes(ctx, offset, scratch->socket, last + 1);
	return bpf_csum_diff(NULL, 0, scratch->socket, (last & ~3) + 4, sum);
}

/* Finishes that checksum in a frame that is about to leave. Tunnel headers go in front, so it counts from the end. */
__attribute__((noinline)) int finish_pending_checksum(struct xdp_md *ctx)
{
	struct scratch *scratch = this_scratch();
	__u32 end = bpf_xdp_get_buff_len(ctx), offset, field, sum = 0;
	__be16 checksum = 0;

	if (!scratch || !scratch->pending.length || scratch->pending.length > end)
		return 0;
	offset = end - scratch->pending.length;
	field = offset + scratch->pending.at;
	if (bpf_xdp_load_bytes(ctx, field, &checksum, sizeof(checksum)) || checksum != scratch->pending.value)
		return 0;	/* the frame is a message about the packet */
	for (__u32 i = 0; i < MOST_CHUNKS && i * SOCKET_PREFIX < scratch->pending.length; i++)
		sum = add_chunk(ctx, offset + i * SOCKET_PREFIX, sum);
	checksum = checksum_of(sum);
	return bpf_xdp_store_bytes(ctx, field, &checksum, sizeof(checksum));
}
