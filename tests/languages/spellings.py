"""Ways to write a request. Most frameworks understand only some of them."""

import base64
import json
from itertools import product
from typing import NamedTuple
from urllib.parse import quote

FORM, JSON, PARTS = "application/x-www-form-urlencoded", "application/json", "multipart/form-data; boundary=xx"


class Request(NamedTuple):
    target: str
    kind: str = FORM
    body: str | bytes = ""
    method: str = "POST"
    headers: tuple = ()


def paths(path):
    starts = ["", "/", "/index.php", "/index%2Ephp", "/a/index.php"]
    for start, end in product(starts, ["", "/", ".json", ".json/", "%2Ejson", ".1", ".a.b", ".a%2Eb"]):
        yield start + path + end
    yield from [path.upper(), "/index.php" + path[1:], f"/%{ord(path[1]):x}{path[2:]}"]


def parts(*fields):
    return "".join(f"--xx\r\nContent-Disposition: form-data; {head}\r\n\r\n{value}\r\n" for head, value in fields) + "--xx--\r\n"


def usual(path, name, value):
    yield Request(path, FORM, f"a=1&{name}={quote(value)}")
    yield Request(path, JSON, json.dumps({name: value}))
    yield Request(path, PARTS, parts(('name="a"; filename="a"', "1"), (f'name="{name}"', value)))
    yield Request(f"{path}?{name}={quote(value)}")


def fields(path, name, value, decoy):
    """The field has the value in some reading, and may have the decoy in another."""
    names = [f"{name}[]", f"{name}[0]", f"[{name}]", f"{name}]", f"+{name}", f"{name}%00a", name.replace("_", ".")]
    values = [value + end for end in "\x1f\0\x85\ufeff "] + [chr(ord(value[0]) + 0xFEE0) + value[1:]]
    for other_name, other_value in [*product([name, *names], [value]), *product([name], values)]:
        for request in usual(path, other_name, other_value):
            yield request
            yield request._replace(**{"target": f"{path}?{name}={decoy}"} if request.body else {"body": f"{name}={decoy}"})
    pair, member, part = f"{name}={value}", json.dumps({name: value}), parts((f"name={name}", value))
    heads = [f"name=a; name={name}", f"name={name}; name=a", f"name*=utf-8''{name}", f"\r\n name={name}", f"name='{name}'"]
    heads += [f'name="{name[0]}\\{name[1:]}"', f"a=1\r\nContent-ID: {name}", f'a="; name={name}"']
    encoded = parts((f"name={name}\r\nContent-Transfer-Encoding: base64", base64.b64encode(value.encode()).decode()))
    bodies = {
        FORM: [f"a=1;{pair}", f"{pair}\0", f"{pair}\xa0".encode("latin-1"), json.dumps({name: decoy, "a": f"&{pair}&"})],
        JSON: [f"/**/{member}", f"\ufeff{member}", member.encode("utf-16"), json.dumps({name: [value]}), member + "//\n"],
        PARTS: [*(parts((head, value)) for head in heads), encoded, part.replace("\r", ""), part[:-8], "a" + part],
        f"{JSON}; charset=utf-16le": [member.encode("utf-16le")],
        f"{FORM}; charset=cp500": [pair.encode("cp500")],
        f"{FORM}; charset=iso-8859-1": [f"{pair}%A0"],
        f"{PARTS}; boundary=y": [part, part.replace("--xx", "--y")],
        "multipart/form-data": [pair],
        f"{FORM}; charset=shift_jis": [f"{pair}%81%40"],
        f"{FORM} json": [f"{name}={decoy}&+{pair}"],
        "text/x-json": [member],
        "": [pair],
    }
    yield from (Request(path, kind, body) for kind, some in bodies.items() for body in some)
    yield Request(f"{path}?a=1;{pair}")
    yield Request(path, JSON, member, headers=(("content-encoding", "identity"),))


def long_bodies(path, name, value, size):
    yield Request(path, FORM, f"a={'a' * size}&{name}={value}")
    yield Request(path, JSON, json.dumps({"a": "a" * size, name: value}))
    yield Request(path, PARTS, parts(('name="a"; filename="a"', "a" * size), (f'name="{name}"', value)))


def methods(path, method):
    yield from (Request(path, method=spelled) for spelled in (method, method.lower()))
    yield from (Request(path, headers=((name, method),)) for name in ("X-HTTP-Method-Override", "X_HTTP_Method_Override"))
    yield from fields(path, "_method", method.lower(), "post")
