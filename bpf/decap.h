/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Step 1: packets in a tunnel to this node. Other packets to the tunnel port are dropped.
 */
#pragma once

#include "encap.h"
#include "icmp.h"

/* Results for packets addressed to this node, in addition to the reasons, STEER and PART. */
#define TUNNEL -3
#define ICMP_TO_NODE -4		/* ICMP, perhaps about a tunnel packet of this node */
#define NOT_TUNNEL -5		/* none of these */

/*
 * Sets p->src to the sender and p->length to the length of the packet, or to 0 for a
 * fragment, which from_peer drops.
 */
INLINE int parse_tunnel4(const struct cursor *c, const struct node *node, const struct iphdr *ip,
		     struct packet *p)
{
	const struct udphdr *udp = c->at;

	if (ip->daddr != node->address.word[3] || node->outer_ip != sizeof(*ip))
		return NOT_TUNNEL;
	if (ip->protocol == IPPROTO_ICMP)
		return ICMP_TO_NODE;
	if (ip->protocol != IPPROTO_UDP || (void *)(udp + 1) > c->end ||
	    udp->dest != TUNNEL_PORT || ip->ihl != 5 || ip->frag_off & be16(0x1fff))	/* later fragments have no ports */
		return NOT_TUNNEL;
	p->src = mapped(ip->saddr);
	p->length = ip->frag_off & be16(0x3fff) ? 0 : be16(ip->tot_len);
	return TUNNEL;
}

INLINE int parse_tunnel6(const struct cursor *c, const struct node *node, const struct ipv6hdr *ip,
		     struct packet *p)
{
	const struct udphdr *udp = c->at;

	if (!is_address(&ip->daddr, &node->address) || node->outer_ip != sizeof(*ip))
		return NOT_TUNNEL;
	if (ip->nexthdr == IPPROTO_ICMPV6)
		return ICMP_TO_NODE;
	if (ip->nexthdr != IPPROTO_UDP || (void *)(udp + 1) > c->end || udp->dest != TUNNEL_PORT)
		return NOT_TUNNEL;
	p->src = address_of(&ip->saddr);
	p->length = be16(ip->payload_len) + sizeof(*ip);
	return TUNNEL;
}

/*
 * Returns STEER if the sender is a peer, the tag matches the cluster key and the header is valid;
 * otherwise the reason to drop the packet.
 */
INLINE int check_outer(const struct node *node, const struct tunnel *tunnel, const __u32 *peer)
{
	__u32 hops = tunnel->path.hops >> 4, index = tunnel->path.hops & 0xf;
	__u32 words = PATH_WORDS + (hops - 1) * (hop_size(node) / 4);

	if (tunnel->gue.words & GUE_CONTROL)
		words = HEARTBEAT_WORDS | GUE_CONTROL;
	if ((tunnel->path.version & ~PATH_HALF_OPEN) != PATH_VERSION || tunnel->gue.flags ||
	    hops < 1 || hops > HOPS || index >= hops || tunnel->gue.words != words)
		return REASON_BAD_TUNNEL;
	if (!(node->flags & NODE_TUNNELS) ||
	    (tunnel->path.tag != node->tag[0] && tunnel->path.tag != node->tag[1]))
		return REASON_BAD_TAG;
	return peer && *peer != SELF ? STEER : REASON_UNKNOWN_SENDER;
}

/* The report of a router that a tunnel packet exceeds its MTU. */
struct icmp_about_tunnel4 {
	struct iphdr ip;
	struct too_big icmp;
	struct iphdr sent;
	struct tunnel tunnel;
};

struct icmp_about_tunnel6 {
	struct ipv6hdr ip;
	struct too_big icmp;
	struct ipv6hdr sent;
	struct tunnel tunnel;
};

/* The contents of such a report, for both IPv4 and IPv6. */
struct mtu_report {
	struct address to;	/* destination of the tunnel packet */
	__u32 length, mtu;	/* the packet's length and the router's MTU */
};

INLINE struct tunnel *read_mtu_report4(struct cursor *c, const struct node *node,
				      struct mtu_report *about)
{
	struct icmp_about_tunnel4 *e = take(c, sizeof(*e));

	if (!e || e->ip.ihl != 5 || e->ip.frag_off & be16(0x3fff) || e->icmp.type != 3 ||
	    e->icmp.code != 4 || e->sent.ihl != 5 || e->sent.protocol != IPPROTO_UDP ||
	    e->sent.saddr != node->address.word[3])
		return NULL;
	about->to = mapped(e->sent.daddr);
	about->length = be16(e->sent.tot_len);
	about->mtu = be32(e->icmp.mtu) & 0xffff;
	return &e->tunnel;
}

INLINE struct tunnel *read_mtu_report6(struct cursor *c, const struct node *node,
				      struct mtu_report *about)
{
	struct icmp_about_tunnel6 *e = take(c, sizeof(*e));

	if (!e || e->icmp.type != 2 || e->sent.nexthdr != IPPROTO_UDP ||
	    !is_address(&e->sent.saddr, &node->address))
		return NULL;
	about->to = address_of(&e->sent.daddr);
	about->length = be16(e->sent.payload_len) + sizeof(e->sent);
	about->mtu = be32(e->icmp.mtu);
	return &e->tunnel;
}

/*
 * Applies the MTU that a router reports for the path to a peer, if the report quotes a tunnel
 * packet with the tag of the cluster. Clients that send larger packets get an ICMP message
 * from then on. A report about a packet to a peer without this tag is dropped. The kernel handles
 * other ICMP packets.
 */
__attribute__((noinline)) int learn_path_mtu(struct xdp_md *ctx, __u32 l3)
{
	const struct clock *clock = this_clock();
	struct node *node = this_node();
	struct mtu_report about = {};
	struct tunnel *tunnel;
	struct path_mtu *path;
	struct peer *peer;
	struct cursor c = frame_of(ctx);
	__u32 *index, least;

	if (!node || !clock)
		return pass_or_drop(REASON_NOT_VIP);
	skip(&c, l3, 0x1f);
	tunnel = node->outer_ip == sizeof(struct iphdr) ? read_mtu_report4(&c, node, &about) :
							   read_mtu_report6(&c, node, &about);
	if (!tunnel || tunnel->udp.dest != TUNNEL_PORT)
		return pass_or_drop(REASON_NOT_VIP);
	index = bpf_map_lookup_elem(&peer_index, &about.to);
	if (!(node->flags & NODE_TUNNELS) ||
	    (tunnel->path.tag != node->tag[0] && tunnel->path.tag != node->tag[1]))
		return pass_or_drop(index ? REASON_BAD_TAG : REASON_NOT_VIP);	/* packets to backends have no tag */
	if (!index || *index == SELF)
		return pass_or_drop(REASON_UNKNOWN_SENDER);
	peer = bpf_map_lookup_elem(&peers, index);
	path = bpf_map_lookup_elem(&path_mtus, index);
	if (!peer || !path || about.mtu >= about.length)
		return pass_or_drop(REASON_NOT_VIP);
	least = node->outer_ip == sizeof(struct iphdr) ?
			LEAST_MTU4 + longest_overhead(node) :	/* leaves clients the minimum of IPv4 */
			LEAST_MTU6;
	if (about.mtu < least)
		about.mtu = least;
	if (about.mtu < peer->mtu)
		peer->mtu = about.mtu;
	path->mtu = about.mtu;
	path->at = clock->now;
	return pass_or_drop(REASON_PATH_MTU);
}
