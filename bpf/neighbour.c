//go:build ignore

/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * The program at the ingress of traffic control. It sends the frames that the XDP program has marked (links.h). Unlike
 * XDP, the kernel can send through any interface and resolve MAC addresses, and it needs no ip_forward for this. The
 * program also splits oversized datagrams (split.h), and replies to lookups of VIPs (resolve.h).
 *
 * Any host on the LAN can forge a mark, so a marked frame is only ever sent to the destination that its packet names.
 */
#include "resolve.h"
#include "service.h"

INLINE int same_address(const struct address *a, const struct address *b)
{
	return a->word[3] == b->word[3] && a->word[2] == b->word[2] && a->word[1] == b->word[1] &&
	       a->word[0] == b->word[0];
}

INLINE int unsendable(struct __sk_buff *skb)
{
	return report_now(skb, pass_or_drop(REASON_NO_NEIGHBOUR));
}

/* The kernel itself splits a packet that GRO has merged. */
INLINE int exceeds(const struct __sk_buff *skb, __u32 mtu)
{
	return unlikely(skb->len > sizeof(struct ethhdr) + mtu) && !skb->gso_size;
}

INLINE int unsplittable(struct __sk_buff *skb)
{
	return report_now(skb, pass_or_drop(REASON_TOO_BIG));
}

/* Sends an unchanged packet to the MAC address of a backend. */
INLINE int to_neighbour(struct __sk_buff *skb, const struct backend *b)
{
	struct bpf_redir_neigh hop = { .nh_family = AF_INET6 };
	struct macs macs = b->macs;

	if (!is_ipv4(&b->address)) {
		__builtin_memcpy(hop.ipv6_nh, &b->address, sizeof(b->address));
	} else if (skb->protocol == be16(ETH_P_IP)) {
		hop.nh_family = AF_INET;
		hop.ipv4_nh = b->address.word[3];
	} else {	/* the kernel accepts no IPv4 next hop for an IPv6 packet */
		if (!(macs.word[0] | macs.word[1]) || bpf_skb_store_bytes(skb, 0, &macs, sizeof(macs), 0))
			return unsendable(skb);
		return bpf_redirect(b->ifindex, 0);
	}
	return bpf_redirect_neigh(b->ifindex, &hop, sizeof(hop), 0);
}

INLINE int send_to_backend(struct __sk_buff *skb, __u32 number, const struct address *from, const struct address *to)
{
	const struct backend *b = backend_of(number);
	const struct service *s;
	__u32 service;
	int is_direct;

	if (!b || !b->ifindex)
		return unsendable(skb);
	service = b->service;
	s = bpf_map_lookup_elem(&services, &service);
	is_direct = same_address(to, &b->address) && same_address(from, &b->source);
	if (!s || !(is_direct || (s->forward == FORWARD_L2 && find_vip(to))))
		return unsendable(skb);
	if (exceeds(skb, b->mtu) && !split(skb, &b->macs, b->ifindex, b->mtu, overhead(b, s->forward)))
		return unsplittable(skb);
	return is_direct ? bpf_redirect_neigh(b->ifindex, NULL, 0, 0) : to_neighbour(skb, b);
}

INLINE int send_to_peer(struct __sk_buff *skb, const struct address *from, const struct address *to)
{
	const __u32 *index = bpf_map_lookup_elem(&peer_index, to);
	const struct peer *peer = index ? bpf_map_lookup_elem(&peers, index) : NULL;
	const struct node *node = this_node();
	__u32 envelope;
	struct gue gue;

	if (!node || !peer || !peer->ifindex || !same_address(from, &node->address))
		return unsendable(skb);
	envelope = outer_size(node) + sizeof(struct udphdr);
	if (exceeds(skb, peer->mtu) &&
	    (bpf_skb_load_bytes(skb, sizeof(struct ethhdr) + envelope, &gue, sizeof(gue)) ||
	     !split(skb, &peer->macs, peer->ifindex, peer->mtu, envelope + sizeof(gue) + 4 * gue.words)))
		return unsplittable(skb);
	return bpf_redirect_neigh(peer->ifindex, NULL, 0, 0);
}

/* Sends a marked frame. The verifier checks this function separately. */
__attribute__((noinline)) int send_marked(struct __sk_buff *skb)
{
	const __u32 l3 = sizeof(struct ethhdr);
	struct { struct address from, to; } ip6;
	struct { __be32 from, to; } ip;
	struct mark mark;

	if (bpf_skb_load_bytes(skb, ETH_ALEN, &mark, sizeof(mark)))
		return TCX_NEXT;
	if (skb->protocol == be16(ETH_P_IP) && !bpf_skb_load_bytes(skb, l3 + __builtin_offsetof(struct iphdr, saddr), &ip, sizeof(ip))) {
		ip6.from = mapped(ip.from);
		ip6.to = mapped(ip.to);
	} else if (skb->protocol != be16(ETH_P_IPV6) ||
		   bpf_skb_load_bytes(skb, l3 + __builtin_offsetof(struct ipv6hdr, saddr), &ip6, sizeof(ip6))) {
		return TCX_NEXT;
	}
	if (mark.magic[0] != MARK0 || mark.magic[1] != MARK1) {	/* marked by send_back */
		mark.magic[0] &= ~GROUP_BIT;
		if (skb->pkt_type != TO_OTHER_HOST || bpf_skb_store_bytes(skb, ETH_ALEN, &mark, sizeof(mark), 0))
			return TCX_NEXT;
		return bpf_redirect(skb->ifindex, 0);
	}
	if (bpf_skb_vlan_pop(skb))	/* a tag that the card has hidden from XDP */
		return unsendable(skb);
	return mark.backend ? send_to_backend(skb, mark.backend, &ip6.from, &ip6.to) : send_to_peer(skb, &ip6.from, &ip6.to);
}

SEC("tcx/ingress")
int find_neighbour(struct __sk_buff *skb)
{
	struct cursor c = { (void *)(long)skb->data, (void *)(long)skb->data_end };
	const struct ethhdr *eth = take(&c, sizeof(*eth));
	const struct ipv6hdr *ip6;

	if (!eth)
		return TCX_NEXT;
	if (unlikely(eth->h_source[0] & GROUP_BIT))
		return send_marked(skb);
	if (likely(skb->protocol == be16(ETH_P_IP)))
		return TCX_NEXT;
	ip6 = take(&c, sizeof(*ip6));
	if (skb->protocol == be16(ETH_P_IPV6) && ip6 && ip6->nexthdr != IPPROTO_ICMPV6)
		return TCX_NEXT;
	return resolve(skb);
}
