"""Starts sites, and replicates a bucket between them."""
import json

from support.loopback import address, cli


def start(site, host):
    return site.node(host, "--init", "--osds", 1).start()


def follow(site, source, target, *flags, bucket="home", name="copy", hosts="a"):
    token = site.token(source, "create", name, "--replica", "--bucket", bucket)
    cli(target, "replica", "create", name, "--from", f"{','.join(map(address, hosts))}/{bucket}", "--token-file", token, *flags)
    return token


def replica(node, command, *flags, name="copy"):
    return json.loads(cli(node, "replica", command, name, "--json", *flags).stdout)


def refusal(node, *args):
    result = cli(node, *args, check=False)
    assert result.returncode != 0, result
    return result.stderr


def objects(s3, bucket):
    listed = s3.list_objects_v2(Bucket=bucket).get("Contents", [])
    return {o["Key"]: (o["ETag"], o["LastModified"], s3.get_object(Bucket=bucket, Key=o["Key"])["Body"].read()) for o in listed}
