/* quorum's Raft as implemented in src/quorum/_core, for the Spin model checker.
 *
 * Each action is a guard, CanX, and an effect, X. check.pml tries them in every order, and
 * trace.pml follows a run of the real core. `p` and `q` are disks, not names: disks d and d + NAMES
 * are two processes with one name.
 *
 * There is no network. What a server has sent stays in a variable, and any server may act on it at
 * any later time, or never. That covers loss, delay, duplication and delivery to a twin.
 *
 * Left out: the bootstrap, recoveries, clocks, and everything outside the core, such as a clean stop.
 * Log Matching holds by construction, so the consistency check of AppendEntries is assumed.
 * PreVote, CheckQuorum, thrift, transfers and the choice of followers that get offers only select
 * among the steps below. A snapshot is a batch of entries.
 */

/* -DBREAK=NAME removes one condition. The numbers in the comments are the rules of offers.py. */
#define LEADER_DURABLE   1  /* 1 */
#define MAJORITY         2  /* 2 */
#define OFFER_NAMES_DISK 3  /* 2 */
#define MATCH            4  /* 3 */
#define FOLLOWER_DURABLE 5  /* 3 */
#define SAME_TERM        6  /* 3 */
#define BOUND            7  /* 4 */
#define NO_LEASE         8  /* 5 */
#define VOTE_NAMES_DISK  9  /* identity.py, rule 6 */
#define TWO_STEPS        10 /* identity.py, rule 3 */
#ifndef BREAK
#define BREAK 0
#endif
#define Rule(name, holds) (BREAK == name || (holds))

#define NOBODY    DISKS
#define Bit(d)    (1 << (d))
#define Max(a, b) ((a) > (b) -> (a) : (b))
#define Twin(d)   ((d) < NAMES -> ((d) + NAMES < DISKS -> (d) + NAMES : (d)) : (d) - NAMES)

/* Entries and logs. A term and an index identify an entry and all entries before it (Log Matching),
 * so a log is just its last entry. Of two logs, the greater number is more up to date (5.4.1). */
#define WIDTH       (INDEXES + 1)
#define ENTRIES     ((TERMS + 1) * WIDTH)
#define Entry(t, i) ((t) * WIDTH + (i))
#define Term(e)     ((e) / WIDTH)
#define Index(e)    ((e) % WIDTH)
#define At(l, i)    at[Entry(Term(l), i)]
#define Has(l, e)   (Index(e) <= Index(l) && At(l, Index(e)) == (e))

/* Configurations: the voters and outgoing voters by name, the disks that count, and a lease flag. */
#define ALL_NAMES   (Bit(NAMES) - 1)
#define Config(voters, outgoing, disks) ((voters) << 1 | (outgoing) << (1 + NAMES) | (disks) << (1 + 2 * NAMES))
#define Lease(c)    ((c) & 1)
#define Voters(c)   ((c) >> 1 & ALL_NAMES)
#define Outgoing(c) ((c) >> (1 + NAMES) & ALL_NAMES)
#define Disks(c)    ((c) >> (1 + 2 * NAMES))
#define Names(s)    (((s) | (s) >> NAMES | (s) >> 2 * NAMES | (s) >> 3 * NAMES) & ALL_NAMES)
#define Count(s)    ((s) - ((s) >> 1) - ((s) >> 2) - ((s) >> 3) - ((s) >> 4))
#define Majority(of, names) (2 * Count((of) & (names)) > Count(of))
#define Won(c, names)       (Majority(Voters(c), names) && (!Outgoing(c) || Majority(Outgoing(c), names)))
#define Quorum(c, s)        Won(c, Names((s) & Disks(c)))
#define Unnamed(c)          (Outgoing(c) -> Voters(c) & ~Outgoing(c) & ~Names(Disks(c)) : 0)

/* Each server. Term and vote are durable at once: nothing is sent before they are, and writes
 * complete in order. So both change only while disk == log. */
num  term[DISKS], log[DISKS], disk[DISKS];
bool voted[DISKS];
num  votes[DISKS];               /* a candidate: the disks that have voted for it */

/* Each term's leader, and what it has sent and may have received. */
byte leader[TERMS + 1] = NOBODY;
num  last[TERMS + 1], term_start[TERMS + 1], commit[TERMS + 1], offered[TERMS + 1];
num  at[ENTRIES];                /* at[Entry(t, i)]: entry i in the log of t's leader */
conf config[ENTRIES];            /* the configuration in force at an entry */
num  acked[ENTRIES];             /* the disks that stored an entry in its own term */
num  offer[(TERMS + 1) * DISKS]; /* the highest index offered to a disk in a term */
byte holder = NOBODY;            /* of a read lease */

/* Only for the properties. */
num  committed, committed_in;    /* the furthest entry that any server has committed, and in which term */
byte reader = NOBODY;
num  floor, read_index, witnesses;

num  k, e;                       /* scratch; 0 between two steps */
conf before, wish;

#define Members(p)   config[log[p]]
#define Leads(p)     (leader[term[p]] == (p))
#define Commit(p)    commit[term[p]]
#define Ready(p)     (Commit(p) >= term_start[term[p]])
#define Settled(p)   (Ready(p) && config[At(log[p], Commit(p))] == Members(p))  /* is_config_committed */
#define Bound(p)     (BREAK == BOUND -> Commit(p) : Max(Commit(p), offered[term[p]]))
#define Offer(t, d)  offer[(t) * DISKS + (d)]

inline start(first_leader, members) { leader[0] = first_leader; voted[first_leader] = true; config[0] = members }

inline decide(p, x) {
    assert(Has(committed, x) || Has(x, committed));  /* State Machine Safety */
    if :: !Has(committed, x) -> committed = x; committed_in = term[p] :: else fi
}

/* Elections */

#define CanResign(p) (Leads(p) || votes[p])
inline Resign(p) {
    if
    :: Leads(p) ->
        leader[term[p]] = NOBODY;
        holder = (holder == p -> NOBODY : holder);
        Commit(p) = 0; offered[term[p]] = 0; term_start[term[p]] = 0;
        for (k : 0 .. INDEXES) { acked[Entry(term[p], k)] = 0 }
    :: else
    fi;
    if :: reader == p -> reader = NOBODY; floor = 0; read_index = 0; witnesses = 0 :: else fi;
    votes[p] = 0
}

#define CanCrash(p) (log[p] != disk[p])  /* any other crash is Resign */
inline Crash(p) { Resign(p); log[p] = disk[p]; holder = (holder == p -> NOBODY : holder) }

#define CanNextTerm(p) (term[p] < TERMS && disk[p] == log[p])
inline NextTerm(p) {
    Resign(p);
    holder = (holder == p -> NOBODY : holder);
    Offer(term[p], p) = (BREAK == SAME_TERM -> Offer(term[p], p) : 0);
    term[p]++; voted[p] = false
}

/* p votes for q. A server campaigns by voting for itself. */
#define CanVote(p, q) (!voted[p] && disk[p] == log[p] && term[p] > 0 && term[p] == term[q] \
    && (p == q || votes[q]) && log[q] >= log[p])
inline Vote(p, q) {
    voted[p] = true; votes[q] = votes[q] | Bit(p);
    if
    :: BREAK == VOTE_NAMES_DISK && p != q && votes[Twin(q)] && term[Twin(q)] == term[q] ->
        votes[Twin(q)] = votes[Twin(q)] | Bit(p)
    :: else
    fi
}

inline append(p, c) {
    log[p] = Entry(term[p], Index(log[p]) + 1);
    last[term[p]] = log[p]; at[log[p]] = log[p]; config[log[p]] = c
}

/* A voter that is being added may vote before its disk is named (Members.may_vote). */
#define CanLead(p) (votes[p] && Index(log[p]) < INDEXES)
inline Lead(p) {
    wish = Members(p); k = Names(votes[p] & Disks(wish)) | Names(votes[p]) & Unnamed(wish);
    if
    :: Won(wish, k) ->
        assert(last[term[p]] == 0);                                    /* Election Safety */
        assert(committed_in >= term[p] || Has(log[p], committed));     /* Leader Completeness */
        for (k : 0 .. Index(log[p])) { at[Entry(term[p], k)] = At(log[p], k) }
        leader[term[p]] = p; votes[p] = 0; term_start[term[p]] = Index(log[p]) + 1;
        append(p, wish)
    :: else
    fi
}

/* Replication */

/* No name changes from one disk to another in one step (identity.py, rule 3). */
#define NoSwap(a, b) Rule(TWO_STEPS, !(Names(Disks(a) & ~Disks(b)) & Names(Disks(b) & ~Disks(a))))
#define SameVoters(a, b) (Voters(a) == Voters(b) && Outgoing(a) == Outgoing(b))
#define OnlyAdds(a, b, names) (!(Disks(a) & ~Disks(b)) && !(Names(Disks(b) & ~Disks(a)) & ~(names)))
#define MayFollow(settled, a, b) ((a) == (b) \
    || settled && !Outgoing(a) && SameVoters(a, b) && Lease(a) == Lease(b) && NoSwap(a, b) \
    || settled && !Outgoing(a) && (a) == ((b) ^ 1) && holder == NOBODY \
    || settled && !Outgoing(a) && Outgoing(b) == Voters(a) && Lease(a) == Lease(b) && OnlyAdds(a, b, ~Voters(a)) \
    || SameVoters(a, b) && Lease(a) == Lease(b) && OnlyAdds(a, b, Unnamed(a)) \
    || settled && Outgoing(a) && !Outgoing(b) && Voters(a) == Voters(b) && Lease(a) == Lease(b) \
        && !(Disks(b) & ~Disks(a)) && Names(Disks(b)) == (Names(Disks(a)) & Voters(a)))

/* A command if c is the present configuration, else a change. The leader may refuse a change. */
#define CanPropose(p, c) (Leads(p) && Index(log[p]) < INDEXES)
inline Propose(p, c) {
    before = Members(p); wish = c; k = Settled(p);
    if :: MayFollow(k, before, wish) -> append(p, wish) :: else fi
}

/* Set e to the first entry of `source` that `copy` lacks. */
inline first_missing(copy, source) {
    k = (Index(copy) < Index(source) -> Index(copy) : Index(source));
    do :: !Has(copy, At(source, k)) -> k-- :: else -> break od;
    e = At(source, k + 1)
}

/* AppendEntries, one entry at a time. It replaces a conflicting entry and all that follow. */
#define CanAppend(p) (!Has(log[p], last[term[p]]))
inline Append(p) { first_missing(log[p], last[term[p]]); log[p] = e; votes[p] = 0 }

#define CanSync(p) (disk[p] != log[p])
inline Sync(p) {
    first_missing(disk[p], log[p]); disk[p] = e;
    if :: Term(e) == term[p] && leader[term[p]] != NOBODY -> acked[e] = acked[e] | Bit(p) :: else fi
}

/* The leader commits. A lease of its own term, or of an older one, makes it wait (lease.py, 1, 2). */
#define Next(p) Entry(term[p], Max(Commit(p) + 1, term_start[term[p]]))
#define LeaseAllows(p) (holder == NOBODY || holder == p || term[holder] > term[p] \
    || (term[holder] == term[p] -> acked[Next(p)] & Bit(holder) : Ready(p) || !Lease(Members(p))))
#define CanAdvance(p) (Leads(p) && Commit(p) < Index(log[p]) && LeaseAllows(p))
inline Advance(p) {
    e = Next(p);
    if :: Quorum(Members(p), acked[e]) -> Commit(p) = Index(e); decide(p, e) :: else fi
}

/* Commit offers. Settled has no BREAK: it keeps the proof in offers.py short, but Spin finds no
 * counter-example without it. */

#define NextOffer(p, q) (Max(Commit(p), Offer(term[p], q)) + 1)
#define CanMakeOffer(p, q) (Leads(p) && p != q && NextOffer(p, q) <= Index(log[p]) \
    && Rule(LEADER_DURABLE, NextOffer(p, q) <= Index(disk[p])) \
    && Rule(MAJORITY, Quorum(Members(p), Bit(p) | Bit(q))) \
    && Settled(p) \
    && Rule(NO_LEASE, !Lease(Members(p))))
inline MakeOffer(p, q) {
    Offer(term[p], q) = NextOffer(p, q);
    offered[term[p]] = Max(offered[term[p]], Offer(term[p], q))
}

#define OfferTerm(p, i) (BREAK == SAME_TERM -> Term(At(log[p], i)) : term[p])
#define CanAccept(p, i) (i > 0 && i <= Index(log[p]) \
    && (i <= Offer(OfferTerm(p, i), p) || BREAK == OFFER_NAMES_DISK && i <= Offer(term[p], Twin(p))) \
    && Rule(MATCH, Term(At(log[p], i)) == OfferTerm(p, i)) \
    && Rule(FOLLOWER_DURABLE, Has(disk[p], At(log[p], i))))
inline Accept(p, i) { e = At(log[p], i); decide(p, e) }

/* Reads. A disk can confirm a read if it is in the leader's term at some time after the read began.
 * That covers a round, and a follower's request that replaces it (reads.request_proves_term). */

#define NotAhead(p, d) (d < DISKS && term[d % DISKS] <= term[p] -> Bit(d) : 0)
#define Witnesses(p) (NotAhead(p, 0) | NotAhead(p, 1) | NotAhead(p, 2) | NotAhead(p, 3) | NotAhead(p, 4))

/* Only a read that could turn out stale is followed. */
#define CanAsk(p) (Leads(p) && reader == NOBODY && (Bound(p) < Index(committed) || Term(committed) > term[p]))
inline Ask(p) {
    reader = p; floor = committed; witnesses = Witnesses(p);
    read_index = (Ready(p) -> Bound(p) : INDEXES + 1)  /* an early read gets its index later */
}

#define CanAnswer(p) (reader == p && Ready(p) && Quorum(Members(p), witnesses))
inline Answer(p) {
    assert(Index(floor) <= (read_index > INDEXES -> Bound(p) : read_index));  /* Reads are current */
    assert(Has(log[p], floor))                                                /* Reads are current */
}

/* Leases: one holder at a time, which reads what it has acknowledged or, as the leader, committed. */

#define CanGrant(p, q) (Leads(p) && holder == NOBODY && Lease(Members(p)) && Settled(p) && term[q] == term[p] \
    && (p == q || acked[At(log[p], Commit(p))] & Bit(q)))
inline Grant(p, q) { k = Witnesses(p); holder = (Quorum(Members(p), k) -> q : NOBODY) }

#define CanExpire(p) (holder == p)
inline Expire(p) { holder = NOBODY }

#define CanReadLeased(p) (holder == p)
inline ReadLeased(p) {
    assert(Has((Leads(p) -> At(log[p], Commit(p)) : disk[p]), committed))  /* Lease reads are current */
}
