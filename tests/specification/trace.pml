/* Follows a run of the real core, which tracer.py has recorded, on standard input. Each record says
 * what a disk p has done. It must result from enabled actions of raft.pml, or an assertion fails.
 *
 * S start with configuration x   T enter term x         V vote for q      L lead        R resign
 * P propose with configuration x A append up to entry x D sync index x    X restart with entry x
 * C commit index x as leader     F the same as follower O offer x to q    B reads wait for x
 * E end
 */

#define num   int
#define conf  int
#define NAMES 5
#define DISKS 20
#include "raft.pml"

/* Repeat an action, which must be enabled and have an effect each time. */
#define Until(done, can, action) do :: done -> break :: else -> assert(can); x0 = Progress; action; assert(x0 != Progress) od
#define Progress (term[p] * 2 * WIDTH + log[p] + disk[p] + Commit(p) + Offer(term[p], q))
#define SyncAll  Until(disk[p] == log[p], CanSync(p), Sync(p))

int record;  /* global, so that Spin prints it after a failure */
chan STDIN;
inline read(number) { number = 0; do :: STDIN?digit; if :: digit == ' ' -> break :: else -> number = number * 10 + digit - '0' fi od }

init {
    int op, p, q, x, x0, digit;
    do
    :: STDIN?op; read(p); read(q); read(x); record++;
        if
        :: op == 'S' -> start(0, x); Resign(0)
        :: op == 'T' -> SyncAll; Until(term[p] == x, CanNextTerm(p), NextTerm(p))
        :: op == 'V' -> SyncAll;  /* a vote for a server that has given up has no effect */
            if :: p == q || votes[q] && term[q] == term[p] -> assert(CanVote(p, q)); Vote(p, q) :: else fi
        :: op == 'L' -> assert(CanLead(p)); Lead(p); assert(Leads(p))
        :: op == 'R' -> Resign(p)
        :: op == 'P' -> assert(CanPropose(p, x)); x0 = log[p]; Propose(p, x); assert(log[p] != x0)
        :: op == 'A' -> Until(log[p] == x, CanAppend(p), Append(p))
        :: op == 'D' -> Until(Has(disk[p], At(log[p], x)), CanSync(p), Sync(p))
        :: op == 'C' -> Until(Commit(p) == x, CanAdvance(p), Advance(p))
        :: op == 'O' -> Until(Offer(term[p], q) >= x, CanMakeOffer(p, q), MakeOffer(p, q))
        :: op == 'B' -> assert(Bound(p) == x)
        :: op == 'F' ->  /* a follower commits: by an offer, or what is committed already */
            if :: Has(committed, At(log[p], x)) :: else -> assert(CanAccept(p, x)); Accept(p, x); printf("first\n") fi
        :: op == 'X' -> Until(Has(disk[p], x), CanSync(p), Sync(p)); Crash(p); assert(log[p] == x)
        :: op == 'E' -> printf("accepted\n"); break
        fi
    od
}
