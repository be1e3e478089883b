#!/usr/bin/env python3
import moved_benchmarks  # noqa: F401
