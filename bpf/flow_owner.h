/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Step 5: decides whether a packet belongs to a previous owner. The decision depends on whether the kernel has a socket
 * for the packet, whether its row is in transition, whether the nodes' rows are converging, and whether the limit on
 * forwarded packets is reached.
 */
#pragma once

#include "encap.h"
#include "fragment.h"
#include "nat_owner.h"

/*
 * Returns a copy of the field at this offset of a socket, or NULL if it cannot be read. The verifier permits no
 * arithmetic on the pointer, so this copies all bytes up to the field.
 */
INLINE const __u32 *socket_field(struct bpf_sock *sk, __u32 offset)
{
	struct scratch *s = this_scratch();

	if (!s || offset > sizeof(s->socket) - sizeof(__u32) ||
	    bpf_probe_read_kernel(s->socket, offset + sizeof(__u32), sk))
		return NULL;
	return &s->socket[offset / sizeof(__u32)];
}

/*
 * Whether a segment belongs to the connection in TIME_WAIT, because it repeats received
 * bytes. A newer connection with the same addresses and ports has higher sequence numbers,
 * and may be at a previous owner.
 */
INLINE int is_repeated(struct bpf_sock *sk, const struct tcphdr *tcp)
{
	const __u32 *next = socket_field(sk, FIELD_OFFSET(sock_common, skc_tw_rcv_nxt));

	return !next || *next - __builtin_bswap32(tcp->seq) < RETRANSMIT_WINDOW;
}

/*
 * Whether a segment acknowledges the SYN-ACK that this half-open connection sent. If the SYN was retransmitted, the
 * client may have accepted another host's SYN-ACK instead. An RST may acknowledge nothing, so its own sequence number
 * must follow that of the SYN.
 */
INLINE int completes(struct bpf_sock *sk, const struct tcphdr *tcp)
{
	const __u32 *isn;

	if (!tcp->ack) {
		isn = socket_field(sk, FIELD_OFFSET(tcp_request_sock, rcv_isn));
		return !isn || __builtin_bswap32(tcp->seq) - *isn < RETRANSMIT_WINDOW;
	}
	isn = socket_field(sk, FIELD_OFFSET(tcp_request_sock, snt_isn));
	return !isn || __builtin_bswap32(tcp->ack_seq) == *isn + 1;
}

/*
 * Whether a SYN repeats the one that began this half-open connection. A SYN with another sequence number begins a new
 * connection from the same port. That one must go to the current owner, because this node may be unable to reply.
 */
INLINE int repeats_syn(struct bpf_sock *sk, const struct tcphdr *tcp)
{
	const __u32 *received = socket_field(sk, FIELD_OFFSET(tcp_request_sock, rcv_isn));

	return !received || __builtin_bswap32(tcp->seq) == *received;
}

/*
 * Whether the sequence number is near the one that the socket expects. If not, the socket is stale: its client went
 * away while this node was unreachable, and the segment belongs to a newer connection.
 */
INLINE int is_expected(struct bpf_sock *sk, const struct tcphdr *tcp)
{
	struct tcp_sock *known = bpf_skc_to_tcp_sock(sk);
	__u32 near;

	if (!known)
		return sk->state != BPF_TCP_NEW_SYN_RECV || completes(sk, tcp);
	near = RETRANSMIT_WINDOW + known->rcv_wnd;
	return __builtin_bswap32(tcp->seq) - known->rcv_nxt + near < 2 * near;
}

/* Whether the segment acknowledges a SYN cookie of this listening socket. */
INLINE int is_cookie(struct xdp_md *ctx, const struct packet *p, struct bpf_sock *sk,
		     struct tcphdr *tcp)
{
	/* An IPv4 header with a TCP header is as long as an IPv6 header. */
	void *ip = header_at(ctx, p->ip, sizeof(struct ipv6hdr));

	return ip && !bpf_tcp_check_syncookie(sk, ip, p->ip_size, tcp, sizeof(*tcp));
}

/*
 * Whether this node's kernel has the connection. That is so if a socket expects the segment, or if the segment
 * acknowledges a SYN cookie from a listening socket. A SYN counts only if it is a retransmission for a half-open
 * connection.
 */
INLINE int has_socket(struct xdp_md *ctx, const struct packet *p)
{
	struct bpf_sock_tuple tuple = {};
	struct tcphdr *tcp;
	struct bpf_sock *sk;
	__u32 size;
	int found;

	if (p->protocol != IPPROTO_TCP)
		return 1;
	tcp = p->tcp ? header_at(ctx, p->tcp, sizeof(*tcp)) : NULL;
	if (unlikely(p->part) && !p->tcp)
		return owner_of_part(p->part) == SELF;
	if (ip_version(p) == 4) {
		size = sizeof(tuple.ipv4);
		tuple.ipv4.saddr = p->src.word[3];
		tuple.ipv4.daddr = p->dst.word[3];
		tuple.ipv4.sport = p->sport;
		tuple.ipv4.dport = p->dport;
	} else {
		size = sizeof(tuple.ipv6);
		__builtin_memcpy(tuple.ipv6.saddr, &p->src, sizeof(p->src));
		__builtin_memcpy(tuple.ipv6.daddr, &p->dst, sizeof(p->dst));
		tuple.ipv6.sport = p->sport;
		tuple.ipv6.dport = p->dport;
	}
	sk = bpf_skc_lookup_tcp(ctx, &tuple, size, BPF_F_CURRENT_NETNS, 0);
	if (!sk) {
		record_part_owner(p, 0);
		return 0;
	}
	found = sk->state != BPF_TCP_LISTEN;
	if (unlikely(p->kind == KIND_SYN))
		found = sk->state == BPF_TCP_NEW_SYN_RECV && tcp && repeats_syn(sk, tcp);
	else if (sk->state == BPF_TCP_TIME_WAIT && tcp)
		found = is_repeated(sk, tcp);
	else if (sk->state == BPF_TCP_LISTEN && tcp)
		found = is_cookie(ctx, p, sk, tcp);
	else if (found && tcp)
		found = is_expected(sk, tcp);
	bpf_sk_release(sk);
	record_part_owner(p, found);
	return found;
}

/* Whether this node has the packet's flow, either in the NAT flow table or as a socket. */
INLINE int has_flow(struct xdp_md *ctx, struct packet *p)
{
	int found = unlikely(p->vip->flags & VIP_NAT) ? has_nat_flow(ctx, p) : NOT_NAT;

	return found == NOT_NAT ? has_socket(ctx, p) : found;
}

/*
 * Whether the previous owner gets a SYN first, since it may hold the connection half-open.
 * A second SYN-ACK from the new owner would make the client reset that connection.
 */
INLINE int in_transition(const struct node *node, __u32 before)
{
	const struct clock *clock;
	const struct peer *peer;

	if (likely(!node->transition_until) || !before)
		return 0;
	clock = this_clock();
	peer = bpf_map_lookup_elem(&peers, &before);
	return clock && clock->now < node->transition_until && peer && !(peer->flags & PEER_DOWN);
}

/* Records that a peer's view differs from this node's, and returns how long the mismatch has lasted, in ns. */
INLINE __u64 record_mismatch(const struct node *node, const struct clock *clock)
{
	__u32 zero = 0;
	struct view_mismatch *d = bpf_map_lookup_elem(&view_mismatch, &zero);

	if (!d)
		return ~0ULL;	/* unreachable */
	if (d->view != node->view || clock->now - d->last > MISMATCH_FORGOTTEN) {
		d->since = clock->now;
		d->view = node->view;
	}
	d->last = clock->now;
	return clock->now - d->since;
}

/*
 * Whether the nodes may currently disagree about the rows. Segments without a socket are then dropped instead of reset,
 * and TCP retransmits them. differs is true if the packet carries a view other than this node's.
 */
INLINE int is_converging(const struct node *node, int differs)
{
	const struct clock *clock = this_clock();

	if (!clock)
		return 0;
	if (clock->now < node->converging_until)
		return 1;
	return differs && record_mismatch(node, clock) < CONVERGING_FOR;
}

/*
 * Limits how many packets of unknown flows a CPU forwards. Otherwise each packet of a port scan could cause two more
 * packets between nodes. Datagrams are exempt, because a node that kept a datagram instead of forwarding it would open
 * a duplicate flow.
 */
INLINE int may_forward_unknown(const struct node *node, const struct packet *p)
{
	const struct clock *clock = this_clock();
	struct allowance *a;
	__u32 zero = 0;

	a = bpf_map_lookup_elem(&allowance, &zero);
	if (!node->forward_limit || !clock || !a || p->kind == KIND_DATAGRAM)
		return 1;
	if (a->tick != clock->now) {
		a->tick = clock->now;
		a->left = node->forward_limit;
	}
	if (!a->left)
		return 0;
	a->left--;
	return 1;
}
