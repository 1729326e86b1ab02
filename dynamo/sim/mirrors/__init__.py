"""Two simulated clusters with a mirror, on days when one is put back, emptied or written to.

python -m dynamo.sim.mirrors --seeds 300
python -m dynamo.sim.mirrors --seed 7       shows each step
"""
