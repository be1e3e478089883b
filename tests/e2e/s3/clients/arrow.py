"""arrow.py ENDPOINT BUCKET: the pyarrow round trip of test_s3_clients.py, through a partitioned Parquet dataset."""
import sys
from pathlib import Path

import pyarrow
from pyarrow import dataset, fs

endpoint, bucket = sys.argv[1:]
s3 = fs.S3FileSystem(endpoint_override=endpoint)
table = pyarrow.Table.from_pylist([{"name": path.name, "content": path.read_bytes()} for path in Path("in").iterdir()])
dataset.write_dataset(table, f"{bucket}/table", filesystem=s3, format="parquet", partitioning=["name"], partitioning_flavor="hive")
for row in dataset.dataset(f"{bucket}/table", filesystem=s3, partitioning="hive").to_table().to_pylist():
    Path("out", row["name"]).write_bytes(row["content"])
s3.delete_dir(f"{bucket}/table")
