#!/usr/bin/env python3
"""Writes DIR/THIRD-PARTY-LICENSES and DIR/sbom.cdx.json (CycloneDX) for the libraries in the released program.

Usage: licenses.py DIR, in the root of the repository.
"""

import hashlib
import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path

PROGRAM = "onceward-server"
# Crates with C code have the licences of that code in folders below.
DEPTH_MAX = 3
LICENSE_FILE = re.compile(r"(licen[sc]e|copying|notice|copyright)([-_.].*)?", re.IGNORECASE)


def cargo(*arguments):
    return subprocess.run(["cargo", *arguments, "--locked"], check=True, capture_output=True, text=True).stdout


def in_program():
    """Names and versions of the crates whose code is in the program. Build tools and macros are not."""
    tree = cargo("tree", "--package", PROGRAM, "--edges", "normal,no-proc-macro", "--prefix", "none", "--format", "{p}")
    return {(name, version.removeprefix("v")) for name, version in (line.split()[:2] for line in tree.splitlines() if line)}


def license_files(folder):
    for path in sorted(folder.rglob("*")):
        if len(path.relative_to(folder).parts) <= DEPTH_MAX and LICENSE_FILE.fullmatch(path.name) and path.is_file():
            yield path


def license_texts(crates):
    """Each text once, with the crates that it is for."""
    users = {}
    for crate in crates:
        folder = Path(crate["manifest_path"]).parent
        texts = [path.read_text(errors="replace").strip() for path in license_files(folder)]
        for text in texts or [f"(The crate has no licence file. It names its licence: {crate['license']})"]:
            users.setdefault(text, []).append(f"{crate['name']} {crate['version']} ({crate['license']})")
    return users


def component(crate, checksums):
    name, version = crate["name"], crate["version"]
    purl = f"pkg:cargo/{name}@{version}"
    found = {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl}
    if crate["license"]:
        found["licenses"] = [{"expression": re.sub(r"\s*/\s*", " OR ", crate["license"])}]
    if checksum := checksums.get((name, version)):
        found["hashes"] = [{"alg": "SHA-256", "content": checksum}]
    return found


ASSETS = Path("crates/web/assets")


def script(name, package, licence):
    """A JavaScript library in the program."""
    (path,) = ASSETS.glob(f"{name}-*.min.js")
    version = path.name.removeprefix(f"{name}-").removesuffix(".min.js")
    purl = f"pkg:npm/{package}@{version}"
    found = {"type": "library", "bom-ref": purl, "name": package, "version": version, "purl": purl}
    digest = hashlib.sha256(path.read_bytes()).hexdigest()
    return found | {"licenses": [{"expression": licence}], "hashes": [{"alg": "SHA-256", "content": digest}]}


def main(out):
    packages = json.loads(cargo("metadata", "--format-version", "1"))["packages"]
    wanted = in_program()
    crates = [package for package in packages if (package["name"], package["version"]) in wanted]
    foreign = sorted((crate for crate in crates if crate["source"]), key=lambda crate: (crate["name"], crate["version"]))
    assert len(crates) == len(wanted), "cargo tree and cargo metadata name different crates"

    rule = "=" * 80
    parts = [f"{rule}\n" + "\n".join(names) + f"\n{rule}\n\n{text}\n" for text, names in license_texts(foreign).items()]
    # The licence of htmx asks for no notice.
    for name in "uplot", "swagger-ui":
        parts.append(f"{rule}\n{name}\n{rule}\n\n{(ASSETS / f'{name}-LICENSE').read_text()}\n")
    (out / "THIRD-PARTY-LICENSES").write_text("Licences of the libraries in onceward.\n\n" + "\n".join(parts))

    locked = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {(package["name"], package["version"]): package.get("checksum") for package in locked}
    program = next(package for package in packages if package["name"] == PROGRAM)
    bom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": {
                "type": "application",
                "name": "onceward",
                "version": program["version"],
                "licenses": [{"expression": program["license"]}],
            }
        },
        "components": [component(crate, checksums) for crate in foreign]
        + [script("htmx", "htmx.org", "0BSD"), script("uplot", "uplot", "MIT"), script("swagger-ui", "swagger-ui-dist", "Apache-2.0")],
    }
    (out / "sbom.cdx.json").write_text(json.dumps(bom, indent=1) + "\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
