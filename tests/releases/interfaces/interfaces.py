"""Records the interfaces of a release, and compares a program with the records of all releases."""

import argparse
import shutil
import sys
from pathlib import Path

import command_line
import exceptions
import metrics
import openapi
import settings

HERE = Path(__file__).parent
# Each part has `record(program, directory)`, and `compare(program, directories)`, which yields the breaks of each directory.
PARTS = {"openapi": openapi, "settings": settings, "command-line": command_line, "metrics": metrics}


def record(program, example, directory):
    directory.mkdir(exist_ok=True)
    shutil.copyfile(example, directory / settings.EXAMPLE)
    for part in PARTS.values():
        part.record(program, directory)


def compare(program, part):
    """Prints what is wrong, and returns whether all is well."""
    releases = sorted(example.parent for example in HERE.glob(f"*/{settings.EXAMPLE}"))
    found = zip(releases, PARTS[part].compare(program, releases), strict=True)
    breaks = {release.name: sorted(set(lines)) for release, lines in found}
    complaints = exceptions.judge(breaks, exceptions.read(part))
    print(f"compared with {', '.join(breaks)}", *complaints, sep="\n")
    return not complaints


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    recording = commands.add_parser("record", help="writes the records of a release")
    recording.add_argument("program", type=Path, help="the release's onceward")
    recording.add_argument("example", type=Path, help="the release's cluster/onceward.example.toml")
    recording.add_argument("directory", type=Path, help="where the records go")
    comparing = commands.add_parser("compare", help="names what vanished, narrowed or became required")
    comparing.add_argument("program", type=Path)
    comparing.add_argument("part", choices=PARTS)
    args = parser.parse_args()
    if args.command == "record":
        record(args.program.resolve(), args.example, args.directory)
    elif not compare(args.program.resolve(), args.part):
        sys.exit(1)


if __name__ == "__main__":
    main()
