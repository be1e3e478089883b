"""Signed S3 requests with a body and headers that no client would send."""
from signer import Signer, raw, sha


def send(cluster, method, target, body="", headers=None):
    """The status and the text of the response. The query of `target` must be sorted and encoded."""
    path, _, query = target.partition("?")
    canonical = "&".join(parameter if "=" in parameter else f"{parameter}=" for parameter in query.split("&") if parameter)
    signed, _ = Signer(cluster).headers(method, path, sha(body.encode()), headers or {}, canonical)
    return raw(cluster, method, target, signed, body.encode())
