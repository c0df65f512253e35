"""Broken rules of the registry's groups of writes."""

from __future__ import annotations

import trio

from catalog.store import replica, write_groups
from catalog.store.write_groups import WriteGroups, Writes
from tests.sabotage.rows import Named, broken

TESTS = "tests/catalog/store/test_write_groups.py::test_"
ACCESS = Named(TESTS + "access_control_decides_about_each_write_of_a_group[follower]")


@broken(ACCESS)
def group_judged_by_its_first_write(patch):
    """Access control decides about only one command of a group."""
    parts = Writes.parts
    patch.setattr(Writes, "parts", lambda writes, node: parts(writes, node)[:1])


@broken(ACCESS)
def group_results_not_filtered(patch):
    """The results of a group stay encoded, so that access control cannot hide anything in them."""
    answer = replica._answer_in_group
    patch.setattr(replica, "_answer_in_group", lambda *both, **_: answer(*both, is_filtered=False))


@broken(ACCESS)
def group_mixes_tokens(patch):
    """Writes with different tokens share a group, which has the token of the first one."""

    class OneSender(dict[object, object]):
        def get(self, _key, _default=None):
            return self.setdefault(None, write_groups._Sender())

        def __delitem__(self, _key):
            pass

    start = WriteGroups.__init__

    def sabotaged(groups, *routes):
        start(groups, *routes)
        groups._senders = OneSender()

    patch.setattr(WriteGroups, "__init__", sabotaged)


@broken(Named(TESTS + "a_cancelled_write_that_was_not_sent_is_never_sent"))
def cancelled_write_sent_in_its_group(patch):
    """A write stays in its group although its caller was cancelled before the group left."""
    wait = write_groups._wait_for_earlier_writes

    async def sabotaged(sender, group):
        await wait(sender, group)
        for one in group:
            if one.is_cancelled:
                one.is_cancelled, one.task = False, None

    patch.setattr(write_groups, "_wait_for_earlier_writes", sabotaged)


@broken(Named(TESTS + "a_group_is_in_doubt_if_its_sender_is_cancelled_under_way"))
def interrupted_group_taken_for_unsent(patch):
    """The writes of a group whose sender was cancelled go on as if they had never been sent."""
    send = WriteGroups._send_group

    async def sabotaged(groups, group, first):
        try:
            await send(groups, group, first)
        except trio.Cancelled:
            for one in group:
                one.answer = None
            raise

    patch.setattr(WriteGroups, "_send_group", sabotaged)
