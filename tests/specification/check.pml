/* Every order of the actions in raft.pml, within the bounds TERMS and INDEXES.
 * REPLACE, JOINT or LEASES adds a change of the configuration. NO_CRASH saves states.
 * Disk 1 leads term 0. CHANGE(c) is the configuration that an operator asks for after c. */

#define num  byte
#define conf short
#define THREE Config(7, 0, 7)

#if defined(REPLACE)  /* disk 3 replaces disk 0 under its name, while disk 0 keeps running */
#define NAMES 3
#define DISKS 4
#define CHANGE(c) ((c) == THREE && BREAK != TWO_STEPS -> Config(7, 0, 6) : Config(7, 0, 14))
#elif defined(JOINT)  /* the voters become the bit set JOINT; 3 is a new server, whose disk is named late */
#if JOINT > 7
#define NAMES 4
#else
#define NAMES 3
#endif
#define DISKS NAMES
#define CHANGE(c) ((c) == THREE -> Config(JOINT, 7, 7) : \
    ((c) == Config(JOINT, 7, 7) && JOINT > 7 -> Config(JOINT, 7, 15) : Config(JOINT, 0, JOINT)))
#elif defined(LEASES)  /* read leases are switched on and off */
#define NAMES 3
#define DISKS 3
#define CHANGE(c) ((c) ^ 1)
#else
#define NAMES 3
#define DISKS 3
#define CHANGE(c) (c)
#endif

#include "raft.pml"

mtype = { next_term, resign, crash, vote, lead, take, sync, advance, propose, change, make_offer, accept_offer,
          ask, answer, grant, expire, read_leased }

#define CanChange(p) CanPropose(p, 0)
inline Change(p) { before = Members(p); wish = CHANGE(before); Propose(p, wish) }

#define TIDY k = 0; e = 0; before = 0; wish = 0

/* The printf names each step of a counter-example. */
#define Step(name, action) :: d_step { Can##action(p) -> printf("%e %d\n", name, p); action(p); TIDY }
#define With(name, action, x) :: d_step { Can##action(p, x) -> printf("%e %d %d\n", name, p, x); action(p, x); TIDY }
#define EachDisk(n, a)  With(n, a, 0) With(n, a, 1) With(n, a, 2) With(n, a, (DISKS - 1))
#define EachIndex(n, a) With(n, a, 1) With(n, a, 2) With(n, a, 3) With(n, a, 4)

proctype server(byte p) {
end:
    do
#ifndef NO_CRASH
    Step(resign, Resign) Step(crash, Crash)
#endif
    Step(next_term, NextTerm) EachDisk(vote, Vote) Step(lead, Lead)
    With(propose, Propose, Members(p)) Step(change, Change)
    Step(take, Append) Step(sync, Sync) Step(advance, Advance)
    EachDisk(make_offer, MakeOffer) EachIndex(accept_offer, Accept)
    Step(ask, Ask) Step(answer, Answer)
    EachDisk(grant, Grant) Step(expire, Expire) Step(read_leased, ReadLeased)
    od
}

init {
    byte p;
    atomic { start(1, THREE); for (p : 0 .. DISKS - 1) { run server(p) } }
}
