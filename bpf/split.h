/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * An IPv4 datagram that fills the client's link does not fit into a tunnel with the same MTU. If it permits fragmentation,
 * its sender ignores ICMP errors, so the node must split it (RFC 791; RFC 2003, section 5.1). XDP cannot make two frames of
 * one. It therefore encapsulates the whole datagram and marks the frame (links.h), and neighbour.c splits it.
 *
 * The inner packet is split, because neither nodes nor agents reassemble tunnel packets.
 */
#pragma once

#include "fragment.h"
#include "icmp.h"

#define SPLIT_BYTES 10240	/* limit for the data of a packet; more than a jumbo frame has */
#define SPLIT_PIECES 32		/* enough for SPLIT_BYTES at LEAST_MTU4 */
#define DONT_FRAGMENT 0x4000
#define MORE_FRAGMENTS 0x2000
#define FRAGMENT_OFFSET 0x1fff	/* in units of 8 bytes */

HELPER(long, bpf_clone_redirect, BPF_FUNC_clone_redirect, struct __sk_buff *skb, __u32 ifindex, __u64 flags);

/* The packet that is being split. The verifier needs room for the largest offset plus the largest size. */
struct unsplit {
	struct iphdr ip;
	__u8 data[2 * SPLIT_BYTES];
};

MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct unsplit, 1, 0) unsplit SEC(".maps");

INLINE struct unsplit *this_unsplit(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&unsplit, &zero);
}

/* TCP is left out, because it retransmits, and an ICMP error makes all its later segments fit. */
INLINE int is_splittable(const struct iphdr *ip)
{
	const __u32 size = be16(ip->tot_len) - sizeof(*ip), flags = be16(ip->frag_off);

	return ip->version == 4 && ip->ihl == 5 && ip->protocol == IPPROTO_UDP && !(flags & DONT_FRAGMENT) &&
	       size <= SPLIT_BYTES && (flags & FRAGMENT_OFFSET) + size / 8 <= FRAGMENT_OFFSET;
}

/* Whether neighbour.c can split the packet whose IP header is at this offset. */
__attribute__((noinline)) int may_split(struct xdp_md *ctx, __u32 offset)
{
	const struct iphdr *ip = header_at(ctx, offset, sizeof(*ip));

	return ip && is_splittable(ip);
}

/*
 * Whether neighbour.c must send a fragment or an oversized packet to a peer. Once a fragment takes that slower way, the
 * later ones follow it, because the peer drops those that overtake the first.
 */
__attribute__((noinline)) int takes_detour(struct xdp_md *ctx, __u32 offset, __u64 part, int is_too_big)
{
	if (!is_too_big)
		return owner_of_part(DETOUR_KEY(part));
	if (!may_split(ctx, offset))
		return 0;
	if (part)
		remember_part(DETOUR_KEY(part), 1);
	return 1;
}

/* Passes a frame to neighbour.c, like leave_to_kernel. arrived has the MAC addresses that the frame arrived with. */
INLINE int leave_to_split(struct xdp_md *ctx, const struct macs *arrived, __be16 type, __u32 backend)
{
	struct ethhdr *eth = header_at(ctx, 0, sizeof(*eth));

	if (!eth)
		return pass_or_drop(REASON_HEADROOM);
	*(struct macs *)eth = *arrived;
	eth->h_proto = type;
	return leave_to_kernel(eth, backend);
}

/* Limits an offset to SPLIT_BYTES - 1. In C, clang would check a copy, whose bounds Linux 6.1 does not carry over. */
INLINE __u64 bounded(__u64 offset)
{
	asm volatile("if %0 <= %1 goto +1; %0 = %1" : "+r"(offset) : "i"(SPLIT_BYTES - 1));
	return offset;
}

INLINE long store_ipv4(struct __sk_buff *skb, __u32 offset, struct iphdr *ip, __u32 length)
{
	ip->tot_len = be16(length);
	ip->check = 0;
	ip->check = fold(halves(bpf_csum_diff(NULL, 0, ip, sizeof(*ip), 0)));
	return bpf_skb_store_bytes(skb, offset, ip, sizeof(*ip), 0);
}

/*
 * Makes the lengths in the tunnel's headers match the frame, and removes the UDP checksum (outer_checksum.h). tunnel is
 * the size of these headers.
 */
INLINE long store_outer_lengths(struct __sk_buff *skb, __u32 tunnel)
{
	const __u32 l3 = sizeof(struct ethhdr), v4 = skb->protocol == be16(ETH_P_IP);
	const __u32 l4 = l3 + (v4 ? sizeof(struct iphdr) : sizeof(struct ipv6hdr));
	const struct { __be16 length, check; } udp = { be16(skb->len - l4), 0 };
	struct iphdr ip;

	if (l3 + tunnel > l4 && bpf_skb_store_bytes(skb, l4 + __builtin_offsetof(struct udphdr, len), &udp, sizeof(udp), 0))
		return -1;
	if (!v4)
		return bpf_skb_store_bytes(skb, l3 + __builtin_offsetof(struct ipv6hdr, payload_len), &udp.length, sizeof(udp.length), 0);
	return bpf_skb_load_bytes(skb, l3, &ip, sizeof(ip)) ?: store_ipv4(skb, l3, &ip, skb->len - l3);
}

/* Replaces the inner packet with a fragment that has size bytes of its data, from `at` on. Returns 0 if that fails. */
__attribute__((noinline)) int write_piece(struct __sk_buff *skb, __u32 tunnel, __u64 at, __u64 size)
{
	const __u32 inner = sizeof(struct ethhdr) + tunnel;
	const struct unsplit *whole = this_unsplit();
	struct iphdr ip;

	if (!whole)
		return 0;
	ip = whole->ip;
	ip.frag_off = be16(be16(ip.frag_off) + at / 8);
	if (sizeof(ip) + at + size < be16(ip.tot_len))
		ip.frag_off |= be16(MORE_FRAGMENTS);
	return !(bpf_skb_change_tail(skb, inner + sizeof(ip) + size, 0) || store_ipv4(skb, inner, &ip, sizeof(ip) + size) ||
		 bpf_skb_store_bytes(skb, inner + sizeof(ip), whole->data + bounded(at), bounded(size - 1) + 1, 0) ||
		 (tunnel && store_outer_lengths(skb, tunnel)));
}

/*
 * Sends all fragments of an oversized packet except the last one, which remains in the frame. Returns 0 if the packet
 * cannot be split. The fragments need the MAC addresses from user space, because the kernel looks up none for a clone.
 */
__attribute__((noinline)) int split(struct __sk_buff *skb, const struct macs *macs, __u32 ifindex, __u32 mtu, __u32 tunnel)
{
	const __u32 inner = sizeof(struct ethhdr) + tunnel, room = (mtu - tunnel - sizeof(struct iphdr)) & ~7;
	struct unsplit *whole = this_unsplit();
	__u64 size, at = 0;

	if (!whole || !macs || mtu < LEAST_MTU4 || bpf_skb_load_bytes(skb, inner, &whole->ip, sizeof(whole->ip)) ||
	    !is_splittable(&whole->ip))
		return 0;
	size = be16(whole->ip.tot_len) - sizeof(whole->ip);
	if (!size || bpf_skb_load_bytes(skb, inner + sizeof(whole->ip), whole->data, bounded(size - 1) + 1) ||
	    bpf_skb_store_bytes(skb, 0, macs, sizeof(*macs), 0))
		return 0;
	for (int i = 0; i < SPLIT_PIECES && at + room < size; i++, at += room)
		if (!write_piece(skb, tunnel, at, room) || bpf_clone_redirect(skb, ifindex, 0) < 0)
			return 0;
	return write_piece(skb, tunnel, at, size - at);
}
