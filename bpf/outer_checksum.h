/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Cards and GRO mark a datagram without a checksum as verified, and the mark outlasts the decapsulation in XDP. The
 * receiving node would then accept a damaged packet. So a tunnel packet has a checksum that is right only if the inner
 * one is. That needs only the headers, because data with a right checksum sums to the negative of its pseudo header
 * (Linux calls this local checksum offload).
 */
#pragma once

#include "encap.h"

/*
 * Sets the checksum of the tunnel packet in an untagged frame. It stays 0 if the inner packet has no checksum that
 * covers just this packet, as for a fragment, or if IPv6 extension headers precede it.
 */
INLINE int set_outer_checksum(struct xdp_md *ctx)
{
	struct cursor c = frame_of(ctx);
	struct transport outer, inner;
	const struct udphdr *udp;
	struct tunnel *tunnel;
	const __u32 *word;
	__u64 sum;

	c.at += sizeof(struct ethhdr);
	tunnel = find_transport(&c, &outer) ? take(&c, sizeof(*tunnel)) : NULL;
	if (!tunnel)
		return 0;	/* unreachable */
	word = (void *)tunnel;
	sum = outer.pseudo + word[0] + word[1] + word[2] + word[3] + word[4];
	for (__u32 i = PATH_WORDS; unlikely(i < tunnel->gue.words) && i < PATH_WORDS + (HOPS - 1) * 4; i++) {
		word = take(&c, sizeof(*word));
		if (!word)
			return 0;
		sum += *word;
	}
	if (!find_transport(&c, &inner))
		return 0;
	if (unlikely(inner.protocol != IPPROTO_TCP)) {
		udp = take(&c, sizeof(*udp));
		if (inner.protocol == IPPROTO_ICMP)
			inner.pseudo = 0;
		else if (inner.protocol != IPPROTO_ICMPV6 && (inner.protocol != IPPROTO_UDP || !udp || !udp->check))
			return 0;
	}
	tunnel->udp.check = checksum_of(sum + inner.header + (__u16)~sum16(inner.pseudo));
	return 0;
}
