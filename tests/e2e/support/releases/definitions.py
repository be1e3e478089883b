"""Lists what other programs take from a source tree: the gRPC definitions and the values of the Helm chart."""
import json
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet

from cluster import run

CHART = "packaging/helm/holdfast"
PROTOS = ["fs/daemon/proto/administration.proto", "fs/csi/proto/mounter.proto"]


def types(scope: str, messages: Any, enums: Any) -> Iterator[str]:
    yield from (f"enum {scope}.{enum.name}.{value.name} = {value.number}" for enum in enums for value in enum.value)
    for message in messages:
        name = f"{scope}.{message.name}"
        for field in message.field:
            kind = field.type_name or FieldDescriptorProto.Type.Name(field.type)
            repeated = " repeated" if field.label == field.LABEL_REPEATED else ""
            oneof = f" in {message.oneof_decl[field.oneof_index].name}" if field.HasField("oneof_index") else ""
            yield f"field {name}.{field.name} = {field.number}{repeated} {kind}{oneof}"
        yield from types(name, message.nested_type, message.enum_type)


def grpc(proto: Path) -> Iterator[str]:
    with tempfile.NamedTemporaryFile() as compiled:
        run("protoc", f"-I{proto.parent}", f"-o{compiled.name}", proto)
        [file] = FileDescriptorSet.FromString(compiled.read()).file
    yield from types(file.package, file.message_type, file.enum_type)
    for service in file.service:
        for method in service.method:
            request = "stream " * method.client_streaming + method.input_type
            reply = "stream " * method.server_streaming + method.output_type
            yield f"rpc {file.package}.{service.name}/{method.name} {request} -> {reply}"


def chart_values(path: str, schema: dict[str, Any]) -> Iterator[str]:
    """One line for each type or choice that a value accepts."""
    kinds = schema.get("type", [])
    for accepted in [*([kinds] if isinstance(kinds, str) else kinds), *map(json.dumps, schema.get("enum", []))]:
        yield f"value {path} {accepted}"
    for name, inner in schema.get("properties", {}).items():
        yield from chart_values(f"{path}.{name}", inner)


def observe(tree: Path) -> set[str]:
    schema = json.loads((tree / CHART / "values.schema.json").read_text())
    return {*chart_values("$", schema), *(line for proto in PROTOS for line in grpc(tree / proto))}
