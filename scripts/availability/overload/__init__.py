"""Takes slowed nodes above their capacity and back: see "The overload sweep" in docs/internals/fault-testing.md.

sweep.py          the command, which plays each case and prints its verdict
cases.py          draws a case from a seed
schedule.py       turns a case into the calls of each worker
slowdown.py       builds and controls slowdown.c, the library that slows a node's request thread
nodes.py          the cluster and its resources
capacity.py       measures the capacity in a closed loop
clients.py        copies and builds the clients
workers.py        starts the worker processes, and collects their results
protocol.py       the input and output of a worker
replay.py         starts the calls of a Python worker on time
python_worker.py  the worker of the Python clients
proxy_worker.py   the worker of the proxy. That of TypeScript is sdk/typescript/test/overload-worker.ts
batch_loop.py     sends the batches of a large retry loop
play.py           plays a case beside its oracle
record.py         the result of a run
outages.py        finds the periods in which an outage mode may apply
targets.py        judges a run
verdict.py        judges a seed, and repeats a run whose load lagged
"""
