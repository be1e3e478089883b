"""Incompressible data, and the counts of a file's stripes and of the work on them."""
import json
import random

from cluster import HOLDFAST, run


def noise(name, size):
    return random.Random(name).randbytes(size)


def info(path):
    return json.loads(run(HOLDFAST, "info", path, "--json").stdout)


def stripes(path):
    return {use["code"]: use["stripes"] for use in info(path)["codes"]}


def total(c, metric):
    return sum(value for name, value in c.metrics().items() if name.startswith(f"holdfast_{metric}_total"))
