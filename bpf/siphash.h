/* SPDX-License-Identifier: (GPL-2.0-only OR BSD-2-Clause) */
/* SipHash-1-3, in steps. internal/siphash has the same function in Go. */
#pragma once

#include "kernel.h"

struct sip {
	__u64 a, b, c, d;
};

INLINE __u64 rotate(__u64 x, int n)
{
	return x << n | x >> (64 - n);
}

INLINE void sip_round(struct sip *s)
{
	s->a += s->b; s->b = rotate(s->b, 13); s->b ^= s->a; s->a = rotate(s->a, 32);
	s->c += s->d; s->d = rotate(s->d, 16); s->d ^= s->c;
	s->a += s->d; s->d = rotate(s->d, 21); s->d ^= s->a;
	s->c += s->b; s->b = rotate(s->b, 17); s->b ^= s->c; s->c = rotate(s->c, 32);
}

INLINE struct sip sip_begin(const __u64 key[2])
{
	return (struct sip){
		key[0] ^ 0x736f6d6570736575ULL,
		key[1] ^ 0x646f72616e646f6dULL,
		key[0] ^ 0x6c7967656e657261ULL,
		key[1] ^ 0x7465646279746573ULL,
	};
}

INLINE void sip_word(struct sip *s, __u64 word)
{
	s->d ^= word;
	sip_round(s);
	s->a ^= word;
}

/* The last word has the length of the message in its highest byte. */
INLINE __u64 sip_end(struct sip *s, __u64 last)
{
	sip_word(s, last);
	s->c ^= 0xff;
	sip_round(s);
	sip_round(s);
	sip_round(s);
	return s->a ^ s->b ^ s->c ^ s->d;
}
