/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/*
 * Packets to a service whose backends reply directly, and the search for TCP connections.
 *
 * The ring names the right backend only for new connections. After the pool changes, it sends some segments of existing
 * connections to the wrong backend, whose agent returns them. The node then asks the backends one after another, and
 * records the one that has the connection. The whole state of a search travels in the message.
 *
 * Invariant: a segment reaches a backend's kernel only if that kernel has its connection, or if all backends have
 * denied having it. Silent backends are the only exception, because they cannot deny anything.
 */
#pragma once

#include "query.h"
#include "selection.h"

#define ORDER_LENGTH 2042
#define TAG_DOMAIN 255	/* a reserved protocol number, so that a tag never reveals a real flow's hash */
#define RESET_STEPS 8	/* search limit for an RST, which clients often send after a connection has ended */

/* The backends of a TCP service that keep their connections and answer queries. */
struct order {
	__u32 digest;		/* checksum of the other fields */
	__u16 count;		/* entries of backend[] in use */
	__u16 here;		/* the backend on this node, which is not listed in backend[], or 0 */
	__u32 incomplete;	/* unlisted backends also keep connections */
	__u16 backend[ORDER_LENGTH];
};
_Static_assert(sizeof(struct order) == 4096, "struct order");

/* Keyed by service number. It is a hash map, because that replaces a value atomically. */
MAP_DEFINITION(BPF_MAP_TYPE_HASH, __u32, struct order, SERVICES, BPF_F_NO_PREALLOC) orders SEC(".maps");

/*
 * The rate limit on queries. Each account stores the time until which its budget is spent (the virtual scheduling
 * algorithm of ITU-T I.371). All clients draw on account 0 first. When that is exhausted, a client's address selects
 * one of the other accounts, which together have the same rate again.
 *
 * The query to the previous backend is free, so that a flood cannot stall the connections that a single change has
 * moved. A search that has begun to ask the other backends always continues.
 */
#define SHARES 64
#define QUERY_COST 20000ULL		/* ns: 50 000 queries per second */
#define QUERY_BURST (2 * CLOCK_TICK)

MAP_DEFINITION(BPF_MAP_TYPE_ARRAY, __u32, __u64, 1 + SHARES, 0) accounts SEC(".maps");
/* The current message; the stack has no room for it. */
MAP_DEFINITION(BPF_MAP_TYPE_PERCPU_ARRAY, __u32, struct query, 1, 0) message SEC(".maps");

/* The next step for a packet is either a backend number, with ASK set for a query, or DROP_FOR(reason). */
#define ASK 0x10000
#define DROP_FOR(reason) ((reason) << 24)

INLINE __u32 begin_search(struct xdp_md *ctx, struct flow *f, struct query *q, __u32 selected);
__attribute__((noinline)) __u32 next_step(struct flow *f, struct query *q, __u32 selected);
INLINE int take_step(struct xdp_md *ctx, struct flow *f, const struct service *s, __u32 step);

INLINE struct query *this_message(void)
{
	__u32 zero = 0;

	return bpf_map_lookup_elem(&message, &zero);
}

INLINE int is_from_backend(struct xdp_md *ctx)
{
	const struct ethhdr *eth = header_at(ctx, 0, sizeof(*eth));

	return eth && bpf_map_lookup_elem(&backend_macs, eth->h_source);
}

/*
 * Whether this node must search first, because no agent would return the packet if selected were the wrong backend.
 * selected may include RECORDED.
 */
INLINE int needs_search(const struct flow *f, __u32 selected)
{
	const struct backend *b = backend_of(selected & 0xffff);

	if (!b || f->protocol != IPPROTO_TCP || f->kind == KIND_SYN || f->later)
		return 0;
	return !selected || b->flags & BACKEND_HERE || (b->flags & BACKEND_SILENT && !(selected & RECORDED));
}

/* Does for the backend on this node what check_segment does on other backends. The packet must be whole. */
__attribute__((noinline)) int adopt_if_here(struct query *q, __u32 step)
{
	const struct backend *b = backend_of(step);

	return q && b && b->flags & BACKEND_HERE && adopt_if_denied(&q->segment);
}

/* Handles a packet of a client. The verifier checks this function separately. */
__attribute__((noinline)) int serve(struct xdp_md *ctx, struct flow *f)
{
	struct query *q = this_message();
	const struct service *s;
	__u32 service, step;

	if (!f || !q)
		return XDP_DROP;
	service = f->service; /* kernels before 6.2 accept no key inside an argument */
	s = bpf_map_lookup_elem(&services, &service);
	if (!s)
		return pass_or_drop(REASON_NO_BACKEND);
	if (unlikely(s->flags & SERVICE_SHARED) && is_from_backend(ctx))	/* the sending node has already selected this backend */
		return pass_or_drop(REASON_SERVED_HERE);
	step = unlikely(f->later) ? owner_of_part(f->part) : 0;
	if (!step && !(f->later && f->protocol == IPPROTO_TCP))	/* a UDP fragment may overtake the first one */
		step = select_backend(f, s);
	if (unlikely(needs_search(f, step))) {
		*q = (struct query){ .segment = { f->src, f->dst, { .source = f->sport, .dest = f->dport } } };
		if (f->kind == KIND_SEGMENT && bpf_xdp_load_bytes(ctx, f->tcp, &q->segment.tcp, sizeof(q->segment.tcp)))
			return pass_or_drop(REASON_SHORT);
		step = begin_search(ctx, f, q, step & 0xffff);
		adopt_if_here(q, step);
	} else {
		if (s->flags & SERVICE_TRACKS && step && !(step & RECORDED) && f->kind != KIND_ERROR && !f->later)
			record_connection(f, step);
		step &= 0xffff;
	}
	if (unlikely(f->part) && !f->later)
		remember_part(f->part, step > 0xffff ? 0 : step);
	return take_step(ctx, f, s, step);
}

__attribute__((noinline)) int node_has_connection(struct xdp_md *ctx, struct segment *s)
{
	return s && (has_socket_for(ctx, s) || is_adopted(s));
}

INLINE int has_credit(__u32 account)
{
	const __u64 *spent = bpf_map_lookup_elem(&accounts, &account);
	const struct clock *clock = this_clock();

	return spent && clock && *spent < clock->now + QUERY_BURST;
}

/* CPUs may overwrite each other's charges, which loosens the budget a little. */
INLINE void charge(__u32 account)
{
	__u64 *spent = bpf_map_lookup_elem(&accounts, &account);
	const struct clock *clock = this_clock();

	if (spent && clock)
		*spent = (*spent > clock->now ? *spent : clock->now) + (account ? SHARES : 1) * QUERY_COST;
}

/*
 * Anyone can forge the source address of a backend, so a query carries a tag that its answer must repeat. The tag
 * depends on the secret seed and on the connection. It also depends on the order of the backends, because a search
 * that continued in another order might skip one.
 */
__attribute__((noinline)) __u32 search_tag(struct segment *s, __u32 digest)
{
	const struct node *node = this_node();

	return s && node ? digest ^ flow_hash_of(6, node, &s->src, &s->dst, s->tcp.source, s->tcp.dest, TAG_DOMAIN) : 0;
}

INLINE int answers_own_query(struct query *q, __u32 service)
{
	const struct order *order = bpf_map_lookup_elem(&orders, &service);

	return order && q->tag == search_tag(&q->segment, order->digest);
}

INLINE __u32 begin_search(struct xdp_md *ctx, struct flow *f, struct query *q, __u32 selected)
{
	const __u32 service = f->service;
	const struct order *order = bpf_map_lookup_elem(&orders, &service);

	if (!order)	/* the service is new */
		return q->flags & QUERY_AFTER_RETURN ? DROP_FOR(REASON_SEARCH_ENDED) : selected;
	if (order->here && node_has_connection(ctx, &q->segment)) {
		if (order->here != selected)
			record_connection(f, order->here | FLOW_CONFIRMED);
		return order->here;
	}
	if (order->here && order->here == selected && is_denied(&q->segment))
		return selected;
	q->tag = search_tag(&q->segment, order->digest);
	q->step = 0;
	q->account = has_credit(0) ? 0 : 1 + place_hash(f, SERVICE_BY_CLIENT) % SHARES;
	return next_step(f, q, selected);
}

/* Returns the backend that previously held the flow's ring position, or 0 if it cannot be asked. */
INLINE __u32 previous_backend(const struct flow *f)
{
	const struct place *place = place_of(f->service, f->place);
	const __u32 number = place ? place->previous : 0;
	const struct backend *b = backend_of(number);

	return b && b->service == f->service && (b->flags & (BACKEND_KEEPS | BACKEND_HERE | BACKEND_SILENT)) == BACKEND_KEEPS ?
	       number : 0;
}

/* The last step, after all backends that answer have denied the connection. */
INLINE __u32 end_search(struct flow *f, struct query *q, const struct order *order, __u32 selected)
{
	const struct backend *b = backend_of(selected);

	if (!selected || !b)
		return DROP_FOR(REASON_NO_BACKEND);
	if ((b->flags & (BACKEND_SILENT | BACKEND_HERE)) == BACKEND_SILENT && !(q->flags & QUERY_AFTER_RETURN)) {
		record_connection(f, selected);
		return selected;
	}
	if (order->incomplete)
		return DROP_FOR(REASON_SEARCH_ENDED);
	/*
	 * A backend forgets an adopted connection when its kernel sends the reset. Without a reset its entry would stay, and
	 * the backend could claim a later connection from the same port.
	 */
	if (!causes_reset(&q->segment))
		return DROP_FOR(REASON_SEARCH_ENDED);
	if (b->flags & BACKEND_HERE) {
		record_denial(&q->segment);
		return selected;
	}
	q->flags |= QUERY_LAST;
	return selected | ASK;
}

/* Step 0 asks the previous backend of the ring position, and step n asks the nth backend in the order. */
__attribute__((noinline)) __u32 next_step(struct flow *f, struct query *q, __u32 selected)
{
	const struct order *order;
	__u32 service, first;
	__u64 index;

	if (!f || !q)
		return 0;
	service = f->service;
	order = bpf_map_lookup_elem(&orders, &service);
	if (!order || q->tag != search_tag(&q->segment, order->digest))
		return DROP_FOR(REASON_SEARCH_ENDED);
	if (!q->step) {
		q->step = 1;
		first = previous_backend(f);
		if (first)
			return first | ASK;
	}
	if (q->step == 1 && order->count && !has_credit(q->account))
		return DROP_FOR(REASON_SEARCH_LIMIT);
	index = q->step++ - 1;
	asm volatile("" : "+r"(index));	/* else clang checks the bounds of a copy */
	if (index >= ORDER_LENGTH || index >= order->count || (flags_of(&q->segment.tcp) & RST && index >= RESET_STEPS))
		return end_search(f, q, order, selected);
	return order->backend[index] | ASK;
}

/* Puts the current message before the packet, and sends it to a backend. */
__attribute__((noinline)) int ask(struct xdp_md *ctx, struct flow *f, __u32 number)
{
	const struct backend *b = backend_of(number);
	const struct macs *macs = header_at(ctx, 0, sizeof(*macs));
	struct query *q = this_message();
	__u32 length, size;
	struct macs arrived;
	void *at;
	int v4;

	if (!f || !q || !b || !macs)
		return pass_or_drop(REASON_NO_BACKEND);
	arrived = *macs;
	v4 = is_ipv4(&b->address);
	size = envelope_size(v4) + sizeof(*q);
	length = bpf_xdp_get_buff_len(ctx) - f->l3;
	if (length > WHOLE_PACKET && !bpf_xdp_adjust_tail(ctx, CUT_PACKET - (int)length))
		length = CUT_PACKET;
	q->gue = (struct gue){ .words = QUERY_WORDS, .protocol = QUERY_ASK };
	if (bpf_xdp_adjust_head(ctx, (int)f->l3 - (int)(sizeof(struct ethhdr) + size)) ||
	    bpf_xdp_store_bytes(ctx, sizeof(struct ethhdr) + envelope_size(v4), q, sizeof(*q)))
		return pass_or_drop(REASON_HEADROOM);
	at = header_at(ctx, sizeof(struct ethhdr), envelope_size(0));
	if (!at)
		return pass_or_drop(REASON_HEADROOM);
	if (v4)
		write_envelope(at, 1, &b->source, &b->address, TUNNEL_PORT, sizeof(*q) + length);
	else
		write_envelope(at, 0, &b->source, &b->address, TUNNEL_PORT, sizeof(*q) + length);
	if (q->step > 1)
		charge(q->account);
	return to_backend(ctx, &arrived, b, v4 ? be16(ETH_P_IP) : be16(ETH_P_IPV6), size + length, number, REASON_QUERY);
}

INLINE int take_step(struct xdp_md *ctx, struct flow *f, const struct service *s, __u32 step)
{
	if (unlikely(step >> 24))
		return pass_or_drop(step >> 24 & 0x3f);
	return unlikely(step & ASK) ? ask(ctx, f, step & 0xffff) : deliver(ctx, f, step, s->forward);
}

/*
 * Locates an agent's message. For a datagram from or to TUNNEL_PORT, it returns the offset of the GUE header and sets
 * sender. For a returned frame, it returns the offset of the query and clears sender. For any other frame, it returns
 * 0.
 */
__attribute__((noinline)) __u32 find_message(struct xdp_md *ctx, __u32 l3, struct address *sender)
{
	struct cursor c = frame_of(ctx);
	const struct udphdr *udp;
	const struct ipv6hdr *ip6;
	const struct iphdr *ip;
	const __be16 *type;

	skip(&c, l3 - sizeof(*type), 0x1f);
	type = take(&c, sizeof(*type));
	if (!type || !sender)
		return 0;
	*sender = (struct address){};
	if (*type == be16(ETH_P_RETURNED))
		return l3;
	if (*type == be16(ETH_P_IP) && (ip = take(&c, sizeof(*ip))) && ip->ihl == 5 && ip->protocol == IPPROTO_UDP &&
	    !(ip->frag_off & be16(0x3fff)))
		*sender = mapped(ip->saddr);
	else if (*type == be16(ETH_P_IPV6) && (ip6 = take(&c, sizeof(*ip6))) && ip6->nexthdr == IPPROTO_UDP)
		*sender = address_of(&ip6->saddr);
	else
		return 0;
	udp = take(&c, sizeof(*udp));
	if (!udp || (udp->source != TUNNEL_PORT && udp->dest != TUNNEL_PORT))
		return 0;
	return l3 + envelope_size(*type == be16(ETH_P_IP));
}

/*
 * Whether a message carries the whole segment that it describes. Only that segment may be forwarded. If a message could
 * carry any packet, its sender could reach any port or host, or bypass the SYN limit. Sets f->length.
 */
__attribute__((noinline)) int has_segment(struct xdp_md *ctx, struct flow *f)
{
	const struct ipv6hdr *ip6 = header_at(ctx, sizeof(struct ethhdr), sizeof(*ip6));
	const struct iphdr *ip = (const void *)ip6;
	const struct tcphdr *tcp;

	if (!f || !ip6 || ip->version != f->version)
		return 0;
	if (f->version == 4 ? ip->ihl != 5 || ip->protocol != IPPROTO_TCP || ip->frag_off & be16(0x3fff) ||
			      ip->saddr != f->src.word[3] || ip->daddr != f->dst.word[3] :
			      ip6->nexthdr != IPPROTO_TCP || !is_address(&ip6->saddr, &f->src) || !is_address(&ip6->daddr, &f->dst))
		return 0;
	f->length = f->version == 4 ? be16(ip->tot_len) : be16(ip6->payload_len) + sizeof(*ip6);
	tcp = header_at(ctx, sizeof(struct ethhdr) + (f->version == 4 ? sizeof(*ip) : sizeof(*ip6)), sizeof(*tcp));
	return tcp && tcp->source == f->sport && tcp->dest == f->dport && !(flags_of(tcp) & SYN) && is_whole(ctx, f->l3 + f->length);
}

/* Fills in f from the segment in a message. f->service is 0 unless the segment is for a service that searches. */
__attribute__((noinline)) int read_segment(struct flow *f, struct segment *s)
{
	const struct node *node = this_node();
	struct vip *vip;
	__u64 served;

	if (!f || !s || !node)
		return 0;
	vip = find_vip(&s->dst);
	served = vip ? served_at(vip, s->tcp.dest, IPPROTO_TCP) : NOT_SERVED;
	*f = (struct flow){
		.src = s->src, .dst = s->dst, .sport = s->tcp.source, .dport = s->tcp.dest, .protocol = IPPROTO_TCP,
		.service = served == NOT_SERVED ? 0 : direct_service(served), .l3 = sizeof(struct ethhdr),
		.kind = flags_of(&s->tcp) ? KIND_SEGMENT : KIND_ERROR, .version = is_ipv4(&s->dst) ? 4 : 6,
	};
	f->hash = flow_hash(node, &f->src, &f->dst, f->sport, f->dport, IPPROTO_TCP);
	return 0;
}

/*
 * Marks the answer to a probe. The mark tells user space that the backend's answers pass through this program, which a
 * search depends on.
 */
INLINE int confirm_probe(struct xdp_md *ctx, __u32 offset)
{
	struct { struct udphdr udp; struct gue gue; } *at = header_at(ctx, offset - sizeof(at->udp), sizeof(*at));

	if (at) {
		at->udp.check = 0;
		at->gue.protocol = QUERY_ALIVE;
	}
	return pass_or_drop(REASON_NOT_VIP);
}

/* Removes the headers of a message between the Ethernet header and the packet. */
INLINE int strip_message(struct xdp_md *ctx, __u32 offset)
{
	const struct macs *from = header_at(ctx, 0, sizeof(*from));
	struct macs *to = header_at(ctx, offset + sizeof(struct query) - sizeof(struct ethhdr), sizeof(*to));

	if (!from || !to)
		return 0;
	*to = *from;
	return !bpf_xdp_adjust_head(ctx, offset + sizeof(struct query) - sizeof(struct ethhdr));
}

/*
 * Handles a message from the agent on one of a service's backends. Returns 0 for other frames. A node that is itself a
 * backend passes other nodes' queries and GUE packets to its own agent.
 */
__attribute__((noinline)) int from_agent(struct xdp_md *ctx, __u32 l3)
{
	const struct agent *agent = this_agent();
	struct scratch *scratch = this_scratch();
	struct query *q = this_message();
	__u32 offset, service, sender, step;
	const struct service *s;
	struct flow *f;

	if (!scratch || !q || !agent)
		return 0;
	f = &scratch->flow;
	offset = find_message(ctx, l3, &scratch->sender);
	if (!offset || bpf_xdp_load_bytes(ctx, offset, &q->gue, sizeof(q->gue)) || q->gue.flags)
		return 0;
	if (q->gue.words != QUERY_WORDS || q->gue.protocol == QUERY_ASK)
		return agent->role && (!q->gue.words || q->gue.words == QUERY_WORDS) ? pass_or_drop(REASON_NOT_VIP) : 0;
	if (bpf_xdp_load_bytes(ctx, offset, q, sizeof(*q)))
		return 0;
	read_segment(f, &q->segment);
	service = f->service;
	s = bpf_map_lookup_elem(&services, &service);
	sender = backend_on(&scratch->sender, service);
	if (!s || !service || (offset == l3 ? s->forward != FORWARD_L2 || q->gue.protocol != QUERY_RETURNED : !sender))
		return 0;
	if (q->flags & QUERY_PROBE && sender)
		return confirm_probe(ctx, offset);
	if (!strip_message(ctx, offset))
		return pass_or_drop(REASON_SHORT);
	step = select_backend(f, s) & 0xffff;
	if (q->gue.protocol == QUERY_RETURNED) {
		const int refused = guard(&f->src, f->kind);

		if (refused)
			return refused;
		q->flags = QUERY_AFTER_RETURN;
		step = begin_search(ctx, f, q, step);
	} else if (q->gue.protocol == QUERY_MISSING) {
		step = next_step(f, q, step);
	} else if (q->gue.protocol == QUERY_FOUND) {
		if (!answers_own_query(q, service))
			return pass_or_drop(REASON_SEARCH_ENDED);
		step = sender;
		if (!(q->flags & QUERY_LAST))
			record_connection(f, sender | FLOW_CONFIRMED);
	} else {
		return pass_or_drop(REASON_BAD_TUNNEL);
	}
	if (step <= 0xffff && !has_segment(ctx, f))
		step = DROP_FOR(REASON_SEARCH_ENDED);
	adopt_if_here(q, step);
	return take_step(ctx, f, s, step);
}
