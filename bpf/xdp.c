//go:build ignore

/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The path of a packet, top to bottom. The hash of a client's packet selects a row,
 * and the row names its owner: this node passes the packet to the kernel, or sends
 * it to another node in a tunnel. A packet from another node is decapsulated, or
 * relayed to the next owner.
 *
 *	decap.h		1. packets in a tunnel to this node
 *	vip.h		2. packets to a VIP; parse.h reads their headers
 *	ingress.h	3. packets from clients; quic_owner.h reads connection IDs
 *	relay.h		4. packets from other nodes
 *	flow_owner.h	5. whether this node has the connection, and which packets wait
 *	tunnel_tx.h	6. sending to another node
 *	holder.h	step 3 for connections that have outlasted the owners of their row
 *	nat_owner.h	steps 3 and 5 for NAT services
 *	links.h		step 6 through VLANs, bonds and bridges
 */
#include "capture.h"
#include "ingress.h"
#include "relay.h"

INLINE int steer(struct xdp_md *ctx, struct node *node);

SEC("xdp.frags")
int steer_packet(struct xdp_md *ctx)
{
	struct node *node = this_node();
	__u32 result;

	if (!node)
		return XDP_PASS;	/* unreachable: an array has its first entry */
	if (unlikely(is_capturing(node)))
		capture_arrival(ctx);
	result = steer(ctx, node);
	if (unlikely(VERDICT(result) == XDP_DROP || is_capturing(node)))
		report_packet(ctx, result);
	return VERDICT(result);
}

INLINE int steer(struct xdp_md *ctx, struct node *node)
{
	struct cursor c = frame_of(ctx);
	struct packet p;
	struct ipv6hdr *ip6;
	struct iphdr *ip;
	int why = REASON_NOT_IP, dropped;
	__be16 type;

	p.tcp = 0;
	p.part = 0;
	keep_in_memory(&p);
	type = take_ethernet(&c, &p);
	if (likely(type == be16(ETH_P_IP))) {
		ip = take(&c, sizeof(*ip));
		if (ip)
			why = parse_tunnel4(&c, node, ip, &p);
		if (likely(why == NOT_TUNNEL))
			why = read_vip4(&c, ip, &p);
	} else if (type == be16(ETH_P_IPV6)) {
		ip6 = take(&c, sizeof(*ip6));
		if (ip6)
			why = parse_tunnel6(&c, node, ip6, &p);
		if (likely(why == NOT_TUNNEL))
			why = read_vip6(&c, ip6, &p);
	}
	if (why == TUNNEL)
		return from_peer(ctx, node, &p);
	if (unlikely(why == ICMP_TO_NODE))
		return learn_path_mtu(ctx, p.l3);
	if (why != STEER)
		return pass_or_drop(why);
	if (unlikely(node->flags & NODE_GUARDED)) {
		dropped = guard(&p.src, p.kind);
		if (dropped)
			return dropped;
	}
	return from_client(ctx, node, &p);
}

char LICENSE[] SEC("license") = "Dual BSD/GPL";
