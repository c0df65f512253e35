"""Mutations of the `simulate` functions, with which users test their own code."""

from __future__ import annotations

from contextlib import nullcontext

from quorum.testing import _reference as reference
from quorum.testing._simulated_cluster import SimulatedCluster
from quorumkit._simulation import seeds
from rumor import RumorError
from rumor.testing import _simulation as simulation
from tests.mutation.framework import NamedTest, caught_by

QUORUM = "tests/simulation/test_quorum_simulate.py::"
ALL = "tests/quorumkit/simulation/test_seeds.py::"


@caught_by(NamedTest(QUORUM + "test_a_machine_with_its_own_randomness_is_found"))
def simulated_results_not_compared(patch):
    """Compares only the states of replicas, which are equal although their results differ."""
    patch.setattr(reference, "_are_equal", lambda _result, _expected: True)


@caught_by(NamedTest(QUORUM + "test_a_failing_run_says_what_happened_and_how_to_repeat_it"))
def simulated_restore_not_compared(patch):
    """Does not look at a replica that has restored a snapshot."""
    patch.setattr(reference.ComparingObserver, "restored", lambda *_arguments: None)


@caught_by(NamedTest(QUORUM + "test_a_crash_cancels_the_workload_in_the_process_of_its_server"))
def simulated_workload_survives_its_process(patch):
    """Lets a workload go on after its server has crashed."""
    patch.setattr(SimulatedCluster, "in_process_of", lambda *_arguments: nullcontext())


@caught_by(NamedTest(ALL + "test_an_error_of_the_package_that_no_fault_causes_is_not_expected"))
def simulated_mistake_expected(patch):
    """Takes each error of gossip for the effect of a fault."""
    patch.setattr(simulation, "EXPECTED", (RumorError,))


@caught_by(NamedTest(ALL + "test_trio_thread_calls_run_inline"))
def simulated_threads_are_real(patch):
    """Lets virtual time run while a real thread works."""
    patch.setattr(seeds, "without_threads", nullcontext)
