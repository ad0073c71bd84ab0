"""Measures availability under lasting faults: see "The availability sweep" in docs/internals/fault-testing.md.

sweep.py     the command, which runs each case and its reference
cases.py     draws a case from a seed
play.py      one run, in the simulation or on real processes
sickness.py  the lasting faults
workers.py   the resources, and their workers with the Python client
leaders.py   reads the elections from the nodes' logs
record.py    the result of a run
targets.py   judges availability
safety.py    judges the guarantees
shedding.py  reads the overload metrics
overload/    a second sweep, whose fault is too much load
"""
