"""Writes bodies with Confluent's serializers, and reads them back with its deserializers.

Prints one line of JSON: the URL of a registry on loopback, and each body with the JSON of the value that was read.
The registry serves until the standard input ends. As a real one does, it returns Protobuf schemas as text, unless
the caller asks for the serialized form.
"""

import base64
import importlib
import json
import math
import sys
import tempfile
import threading
from collections.abc import Iterator
from decimal import Decimal, getcontext
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

# The packages are installed for the test only, so the type checker does not have them.
load = importlib.import_module
registry_api = load("confluent_kafka.schema_registry")
avro = load("confluent_kafka.schema_registry.avro")
protobuf = load("confluent_kafka.schema_registry.protobuf")
serialization = load("confluent_kafka.serialization")
json_format = load("google.protobuf.json_format")

CONTEXT = serialization.SerializationContext("payments", serialization.MessageField.VALUE)
SOURCE = Path(__file__).with_name("payments.proto")
Case = dict[str, Any]
registered: list[Case] = []
# The text of each Protobuf schema, by its serialized form.
texts: dict[str, str] = {}


class Registry(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        schema = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if "/versions" not in self.path:
            return self.respond(404, {"error_code": 40401, "message": "Not found."})
        registered.append(schema)
        return self.respond(200, {"id": len(registered), "version": 1, **schema})

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        if not path.startswith("/schemas/ids/"):
            return self.respond(404, {"error_code": 40401, "message": "Not found."})
        schema = registered[int(path.rsplit("/", 1)[1]) - 1]
        text = schema["schema"] if "format=serialized" in query else texts.get(schema["schema"], schema["schema"])
        return self.respond(200, {**schema, "schema": text})

    def respond(self, status: int, content: Case) -> None:
        body = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


def as_json(value: object) -> object:
    """A tuple is a value of a union with the name of its branch."""
    if isinstance(value, tuple):
        return {value[0]: as_json(value[1])}
    if isinstance(value, dict):
        return {name: as_json(member) for name, member in value.items()}
    if isinstance(value, list):
        return [as_json(item) for item in value]
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, Decimal):
        return f"{value:f}"
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)
    return value


def case(body: bytes, value: object, type_name: str = "") -> Case:
    return {"body": base64.b64encode(body).decode(), "value": value, "type": type_name}


def record(name: str, **fields: object) -> Case:
    return {"type": "record", "name": name, "fields": [{"name": name, "type": of} for name, of in fields.items()]}


def avro_cases(client: object) -> Iterator[Case]:
    decimal = {"type": "bytes", "logicalType": "decimal", "precision": 38}
    fixed = {**decimal, "type": "fixed", "name": "Amount", "size": 16, "scale": 4}
    events = [record("Charge", cents="long"), record("Refund", cents="long")]
    values_by_type: list[tuple[object, list[object]]] = [
        ({**decimal, "scale": 18}, [Decimal("100000000000.000000000000000001"), Decimal("-0.000000000000000005")]),
        (decimal, [Decimal(0), Decimal(-128), Decimal(10**38 - 1)]),
        (fixed, [Decimal("-19.9900"), Decimal("0.0001")]),
        (["null", "double"], [None, 1.5, -0.0, math.nan, math.inf, -math.inf]),
        (["null", "string", "long", "boolean"], ["张三 \"M\"\n", -(2**63), 2**63 - 1, True]),
        ({"type": "map", "values": {"type": "array", "items": "int"}}, [{}, {"a": [], "b": [-1, 2**31 - 1]}]),
        ({"type": "enum", "name": "State", "symbols": ["OPEN", "SETTLED"]}, ["SETTLED"]),
        ("bytes", [b"", b"\xff\0"]),
        (events, [("Charge", {"cents": 500}), ("Refund", {"cents": 500})]),
    ]
    schemas: list[tuple[object, list[Any]]] = [("bytes", [b"\x02a", b"\xff"]), ("string", ["a"])]
    schemas += [(record("Payment", of=of), [{"of": value} for value in values]) for of, values in values_by_type]
    for schema, values in schemas:
        write = avro.AvroSerializer(client, json.dumps(schema))
        read = avro.AvroDeserializer(client, return_record_name=True)
        for value in values:
            body = write(value, CONTEXT)
            yield case(body, as_json(read(body, CONTEXT)))


def compiled(source: Path, directory: str) -> Any:
    """The generated module. Its imports are those of the installed packages."""
    files = load("google.protobuf.descriptor_pb2").FileDescriptorSet()
    pool = load("google.protobuf.descriptor_pool").Default()
    imports = [line.split('"')[1] for line in source.read_text().splitlines() if line.startswith("import")]
    names: list[str] = []

    def add(file: Any) -> None:
        for dependency in file.dependencies:
            add(dependency)
        if file.name not in names:
            names.append(file.name)
            file.CopyToProto(files.file.add())

    for name in imports:
        load(name.removesuffix(".proto").replace("/", ".") + "_pb2")
        add(pool.FindFileByName(name))
    known = Path(directory, "imports")
    known.write_bytes(files.SerializeToString())
    options = [f"--descriptor_set_in={known}", f"-I{source.parent}", f"--python_out={directory}", source.name]
    if load("grpc_tools.protoc").main(["protoc", *options]) != 0:
        sys.exit(f"{source} does not compile")
    module = load(f"{source.stem}_pb2")
    texts[base64.b64encode(module.DESCRIPTOR.serialized_pb).decode()] = source.read_text()
    return module


def protobuf_case(client: object, message: Any) -> Case:
    body = protobuf.ProtobufSerializer(type(message), client)(message, CONTEXT)
    read = protobuf.ProtobufDeserializer(type(message))(body, CONTEXT)
    value = json_format.MessageToDict(read, always_print_fields_with_no_presence=True, preserving_proto_field_name=True)
    if "rate" in value:
        value["rate"]["@decimal"] = f"{protobuf.protobuf_to_decimal(read.rate):f}"
    return case(body, value, message.DESCRIPTOR.full_name)


def payments(client: object, directory: str) -> Iterator[Case]:
    shop = compiled(SOURCE, directory)
    money = {"currency_code": "EUR", "units": "-19", "nanos": -990000000}
    values: list[Case] = [
        {},
        {"money": money, "at": "2027-01-05T12:00:00.250Z", "term": "-1.500s", "score": "NaN", "attempt": 0},
        {"score": 0.5, "extra": {"a": [1.5, None, {"b": "c"}]}, "share": "-Infinity", "signature": "/wA="},
        {"charge": {"amount": "5"}, "fees": {"card": "-3", "": "0"}, "parts": {"-1": {}, "7": {"account": "Müller"}}},
        {"refund": {"amount": "5"}, "references": [str(2**64 - 1), "0"], "states": ["SETTLED", "OPEN", 9]},
        {"details": [{"@type": "type.googleapis.com/google.type.Money", **money}]},
        {"details": [{"@type": "type.googleapis.com/google.protobuf.Duration", "value": "2s"}]},
    ]
    messages = [json_format.ParseDict(value, shop.Payment()) for value in values]
    rates = [Decimal("19.99"), Decimal("-0.01"), Decimal("123456789012345678901234567890.12")]
    messages += [shop.Payment(rate=protobuf.decimal_to_protobuf(rate, 2)) for rate in rates]
    messages += [of(account="DE01", amount="500.00") for of in (shop.Payment.Charge, shop.Payment.Refund)]
    messages += [shop.Batch(labels={"a": "b"}), shop.Batch.Opened(by="me"), shop.Batch.Closed(by="me")]
    for message in messages:
        yield protobuf_case(client, message)


def fill(message: Any) -> Any:
    """Gives each field a value that tells it from the others."""
    for field in message.DESCRIPTOR.fields:
        if field.message_type:
            fill(getattr(message, field.name)).SetInParent()
        elif field.is_repeated:
            getattr(message, field.name).append(field.name)
        else:
            setattr(message, field.name, field.name if field.type == field.TYPE_STRING else field.number)
    return message


def google_types(client: object, directory: str) -> Iterator[Case]:
    """A message with every type of `google/type`, and every value of its enums."""
    names = sorted(path.stem for path in Path(load("google.type").__path__[0]).glob("*.proto"))
    files = [load(f"google.type.{name}_pb2").DESCRIPTOR for name in names]
    messages = [of for file in files for of in file.message_types_by_name.values()]
    enums = [of for file in files for of in file.enum_types_by_name.values()]
    fields = [f"{of.full_name} m{of.name}" for of in messages] + [f"repeated {of.full_name} e{of.name}" for of in enums]
    lines = ['syntax = "proto3";', *(f'import "{file.name}";' for file in files), "message All {"]
    lines += [f"{field} = {number};" for number, field in enumerate(fields, 1)]
    source = Path(directory, "every_type.proto")
    source.write_text("\n".join([*lines, "}"]))
    message = compiled(source, directory).All(**{f"e{of.name}": list(of.values_by_number) for of in enums})
    for of in messages:
        fill(getattr(message, f"m{of.name}"))
    yield protobuf_case(client, message)


def main() -> None:
    getcontext().prec = 60
    server = ThreadingHTTPServer(("127.0.0.1", 0), Registry)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"
    client = registry_api.SchemaRegistryClient({"url": url})
    with tempfile.TemporaryDirectory() as directory:
        # The second has the module of `confluent/types/decimal.proto`.
        sys.path += [directory, *registry_api.__path__]
        cases = [*avro_cases(client), *payments(client, directory), *google_types(client, directory)]
    print(json.dumps({"registry": url, "cases": cases}), flush=True)
    sys.stdin.read()


if __name__ == "__main__":
    main()
