/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Step 4: packets from other nodes. A node takes the packet if it has the connection or if
 * no other owner is left to try; otherwise it relays the packet to the next owner.
 */
#pragma once

#include "decap.h"
#include "flow_owner.h"
#include "handshake.h"
#include "heartbeat.h"
#include "search.h"
#include "tunnel_tx.h"
#include "vip.h"

INLINE int read_hop(const struct node *node, struct cursor *c, __u64 index, struct address *hop);
INLINE int read_inner(struct cursor *c, __u8 protocol, struct packet *p);
INLINE int to_stack(struct xdp_md *ctx, const struct packet *p, __u64 offset, __u32 reason);
INLINE int to_next_hop(struct xdp_md *ctx, struct node *node, struct packet *p, __u64 offset,
		       const struct address *next, __u32 length);

INLINE int from_peer(struct xdp_md *ctx, struct node *node, struct packet *p)
{
	__u64 offset;
	__u32 hops, index, length = p->length, *peer;
	struct address next = {};
	struct tunnel *tunnel;
	int why, half_open_only, differs, last, converging;
	struct cursor c = frame_of(ctx);

	hide_from_verifier(node, &p->l3);	/* one path for the verifier, with and without VLAN tags */
	skip(&c, p->l3 + outer_size(node), 0x7f);
	tunnel = take(&c, sizeof(*tunnel));
	if (!tunnel)
		return pass_or_drop(REASON_BAD_TUNNEL);
	peer = bpf_map_lookup_elem(&peer_index, &p->src);
	why = check_outer(node, tunnel, peer);
	if (unlikely(why != STEER))	/* agents use the same port */
		return from_agent(ctx, p->l3) ?: pass_or_drop(why);
	if (unlikely(tunnel->gue.words & GUE_CONTROL))
		return reply_heartbeat(ctx, node, p, peer);
	hops = tunnel->path.hops >> 4;
	index = tunnel->path.hops & 0xf;
	last = index + 1 == hops;
	half_open_only = tunnel->path.version & PATH_HALF_OPEN;
	differs = tunnel->path.view != node->view;
	if (!last && !read_hop(node, &c, index, &next))
		return pass_or_drop(REASON_BAD_TUNNEL);
	offset = (outer_size(node) + sizeof(*tunnel) + (hops - 1) * hop_size(node)) & 0x7f;
	c = frame_of(ctx);
	skip(&c, p->l3 + offset, 0xff);
	why = read_inner(&c, tunnel->gue.protocol, p);
	if (unlikely(why != STEER))
		return pass_or_drop(DROPS >> why & 1 ? why : REASON_BAD_INNER);
	if (unlikely(length != p->length + offset))
		return pass_or_drop(REASON_BAD_TUNNEL);

	if (p->kind == KIND_SYN ? !half_open_only || last : p->kind == KIND_DATAGRAM && last) {
		count_syn(p);
		return to_stack(ctx, p, offset, REASON_RECEIVED);
	}
	converging = unlikely(differs || node->converging_until) && p->kind == KIND_SEGMENT &&
		     is_converging(node, differs);
	if (likely(hops == 1 && !converging))
		return to_stack(ctx, p, offset, REASON_RECEIVED);
	if (has_flow(ctx, p))
		return to_stack(ctx, p, offset, hops == 1 ? REASON_RECEIVED :
					last ? REASON_LAST_HOP : REASON_FOUND);
	if (converging && last)
		return pass_or_drop(REASON_CONVERGING);
	if (last || !may_forward_unknown(node, p))
		return to_stack(ctx, p, offset, last ? REASON_NO_SOCKET : REASON_FORWARD_LIMIT);
	return to_next_hop(ctx, node, p, offset, &next, length);
}

INLINE int read_hop(const struct node *node, struct cursor *c, __u64 index, struct address *hop)
{
	__u64 size = hop_size(node);
	struct address *long_hop;
	__be32 *word;

	skip(c, index * size, 0x1f);
	if (likely(size == sizeof(*word))) {
		word = take(c, sizeof(*word));
		if (word)
			*hop = mapped(*word);
		return !!word;
	}
	long_hop = take(c, sizeof(*long_hop));
	if (long_hop)
		*hop = *long_hop;
	return !!long_hop;
}

INLINE int read_inner(struct cursor *c, __u8 protocol, struct packet *p)
{
	struct ipv6hdr *ip6;
	struct iphdr *ip;

	if (protocol == IPPROTO_IPIP) {
		ip = take(c, sizeof(*ip));
		return ip ? read_vip4(c, ip, p) : REASON_SHORT;
	}
	if (protocol == IPPROTO_IPV6) {
		ip6 = take(c, sizeof(*ip6));
		return ip6 ? read_vip6(c, ip6, p) : REASON_SHORT;
	}
	return REASON_BAD_TUNNEL;
}

/* Decapsulates the packet: Ethernet header and tags move to the inner packet. */
INLINE int to_stack(struct xdp_md *ctx, const struct packet *p, __u64 offset, __u32 reason)
{
	struct cursor c = frame_of(ctx), end = c;
	const struct vlan_header *from = take(&c, sizeof(*from));
	struct vlan_header *to;
	__be16 *type;

	c = end;
	skip(&c, offset, 0x7f);
	to = take(&c, sizeof(*to));
	skip(&end, offset + p->l3 - sizeof(*type), 0xff);
	type = take(&end, sizeof(*type));
	if (!from || !to || !type)
		return pass_or_drop(REASON_SHORT);	/* unreachable: the inner packet was parsed */
	to->macs = from->macs;
	if (unlikely(p->l3 > sizeof(struct ethhdr))) {
		to->tag[0] = from->tag[0];
		if (p->l3 > sizeof(struct ethhdr) + sizeof(struct vlan))
			to->tag[1] = from->tag[1];
	}
	*type = ip_version(p) == 4 ? be16(ETH_P_IP) : be16(ETH_P_IPV6);
	if (unlikely(bpf_xdp_adjust_head(ctx, offset)))
		return pass_or_drop(REASON_HEADROOM);
	return pass_or_drop(reason);
}

/* Relays the tunnel packet to the next owner in its list. */
INLINE int to_next_hop(struct xdp_md *ctx, struct node *node, struct packet *p, __u64 offset,
		       const struct address *next, __u32 length)
{
	__u32 *index = bpf_map_lookup_elem(&peer_index, next);
	const struct peer *to;
	struct tunnel *tunnel;
	struct macs arrived;
	struct ipv6hdr *ip6;
	struct iphdr *ip;
	struct cursor c;
	__u8 class;

	if (!index)
		return pass_or_drop(REASON_UNKNOWN_HOP);
	if (*index == SELF)	/* the list of another node may contain this one */
		return to_stack(ctx, p, offset, REASON_NO_SOCKET);
	to = bpf_map_lookup_elem(&peers, index);
	if (!to)
		return pass_or_drop(REASON_UNKNOWN_HOP);
	if (unlikely(length > to->mtu))
		return too_big(ctx, p, node->outer_ip == sizeof(*ip) ? 4 : 6, length, to->mtu);
	if (!is_whole(ctx, p->l3 + length))
		return pass_or_drop(REASON_SHORT);
	if (!age(ctx, p, &class))
		return pass_or_drop(REASON_HOP_LIMIT);
	c = frame_of(ctx);
	arrived = *p->macs;
	skip(&c, p->l3 + outer_size(node), 0x7f);
	tunnel = take(&c, sizeof(*tunnel));
	if (!tunnel)
		return pass_or_drop(REASON_SHORT);
	tunnel->path.hops++;	/* increments the index */
	tunnel->udp.len = be16(length - node->outer_ip);
	tunnel->udp.check = 0;
	c = frame_of(ctx);
	skip(&c, p->l3, 0x1f);
	if (likely(node->outer_ip == sizeof(*ip))) {
		ip = take(&c, sizeof(*ip));
		if (!ip)
			return pass_or_drop(REASON_SHORT);
		write_outer_ip(ip, node->address.word[3], next->word[3], IPPROTO_UDP, length, class);
	} else {
		ip6 = take(&c, sizeof(*ip6));
		if (!ip6)
			return pass_or_drop(REASON_SHORT);
		write_outer_ip6(ip6, &node->address, next, length, class);
	}
	if (p->l3 != sizeof(struct ethhdr) &&
	    bpf_xdp_adjust_head(ctx, p->l3 - sizeof(struct ethhdr)))
		return pass_or_drop(REASON_HEADROOM);
	set_outer_checksum(ctx);
	return send(ctx, node, &arrived, to, length, REASON_FORWARDED);
}
