"""Shows that the comparisons can fail. Each test damages the record of a release, and expects exactly that damage to be named."""

import copy
import os
import unittest
from pathlib import Path

import command_line
import exceptions
import metrics
import openapi
import records
import settings

RELEASE = Path(__file__).with_name("f55ba8cf")
REMOVED = object()
CHECK = "POST /v1/limits/check"
OPERATION = ("paths", "/v1/limits/check", "post")
SCHEMAS = ("components", "schemas")


def changed(record, path, value):
    """Returns a copy of the record in which `path` has this value. Only the containers on the path are copied."""
    record = copy.copy(record)
    if len(path) > 1:
        record[path[0]] = changed(record[path[0]], path[1:], value)
    elif value is REMOVED:
        del record[path[0]]
    else:
        record[path[0]] = value
    return record


class Case(unittest.TestCase):
    maxDiff = None

    def assert_named(self, part, changes):
        """Each change has a path, a value, and then the breaks that it causes."""
        record = records.read(RELEASE / part.FILE)
        for path, value, *expected in changes:
            with self.subTest(path=path):
                self.assertCountEqual(set(part.breaks(record, changed(record, path, value))), expected)


class OpenApi(Case):
    def test_a_damaged_operation_is_named(self):
        listing = ("paths", "/v1/idempotency/{account}", "get", "parameters")
        new_parameter = {"name": "page", "in": "query", "required": True}
        parameters = records.read(RELEASE / openapi.FILE)["paths"][listing[1]]["get"]["parameters"]
        without_limit = [parameter for parameter in parameters if parameter["name"] != "limit"]
        changes = [
            (OPERATION[:2], REMOVED, f"{CHECK}: vanished"),
            (("paths", "/v1/policies/{policy}", "delete"), REMOVED, "DELETE /v1/policies/{policy}: vanished"),
            ((*OPERATION, "operationId"), "take", f"{CHECK}: operationId changed from check to take"),
            ((*OPERATION, "responses", "429"), REMOVED, f"{CHECK} response 429: vanished"),
            ((*OPERATION, "requestBody", "content"), {"text/plain": {}}, f"{CHECK} request application/json: vanished"),
            ((*OPERATION, "security"), [{"token": ["limits", "keys"]}], f"{CHECK}: needs the right keys"),
            (("paths", "/livez", "get", "security"), [{"token": []}], "GET /livez: needs a token"),
            (("components", "securitySchemes", "token", "scheme"), "basic", "security scheme token: changed"),
            (listing, without_limit, "GET /v1/idempotency/{account} query limit: vanished"),
            (listing, [*parameters, new_parameter], "GET /v1/idempotency/{account} query page: became required"),
        ]
        self.assert_named(openapi, changes)

    def test_a_header_that_vanishes_from_a_response_is_named(self):
        record = records.read(RELEASE / openapi.FILE)
        response = openapi.resolve(record, record["paths"]["/v1/limits/check"]["post"]["responses"]["429"])
        response = changed(response, ("headers", "Retry-After"), REMOVED)
        expected = f"{CHECK} response 429 header Retry-After: vanished"
        self.assert_named(openapi, [((*OPERATION, "responses", "429"), response, expected)])

    def test_a_narrower_request_is_named(self):
        request, item = (*SCHEMAS, "CheckRequest"), (*SCHEMAS, "CheckItem", "properties")
        body = f"{CHECK} request body"
        changes = [
            ((*request, "required"), ["checks", "mode"], f"{body}.mode: became required"),
            ((*request, "required"), ["checks", "region"], f"{body}.region: became required"),
            ((*request, "properties", "mode"), REMOVED, f"{body}.mode: vanished"),
            ((*request, "properties", "mode", "type"), "integer", f"{body}.mode: no longer accepts string"),
            ((*request, "properties", "checks", "maxItems"), 1, f"{body}.checks: maxItems changed from 16 to 1"),
            ((*request, "properties", "checks", "maxItems"), 1000),
            ((*request, "properties", "region"), {"type": "string"}),
            ((*item, "key", "pattern"), "^a", f"{body}.checks[].key: pattern changed from none to ^a"),
        ]
        # A batch is a list of these requests, so each break is named there too.
        batch = "POST /v1/limits/batch request body.requests[]"
        self.assert_named(openapi, [(*change, *(line.replace(body, batch) for line in change[2:])) for change in changes])

    def test_a_response_field_is_followed_through_all_of_and_one_of(self):
        not_ready, state_hash = (*SCHEMAS, "NotReady", "allOf", 1), (*SCHEMAS, "StateHash")
        body = "GET /readyz response 503 body"
        changes = [
            ((*not_ready, "properties", "ready"), REMOVED, f"{body}.ready: vanished"),
            ((*not_ready, "required"), ["ready"], f"{body}.waiting_shards: became optional"),
            ((*not_ready, "properties", "ready", "type"), ["boolean", "null"], f"{body}.ready: can now be null"),
            (
                (*not_ready, "properties", "waiting_shards", "items"),
                {"type": "string"},
                f"{body}.waiting_shards[]: can now be string",
            ),
            ((*not_ready, "properties", "since"), {"type": "string"}),
            (state_hash, {"type": "string"}, "GET /v1/cluster response 200 body.shards[].state_hash: can now be string"),
        ]
        self.assert_named(openapi, changes)

    def test_each_constraint_may_widen_and_not_narrow(self):
        def breaks(old, new):
            return openapi.Comparison({}, {}, is_request=True).schema("it", old, new)

        for kind, wide, narrow, expected in [
            ("integer", {"maximum": 9}, {"maximum": 8}, "it: maximum changed from 9 to 8"),
            ("integer", {}, {"maximum": 8}, "it: maximum changed from none to 8"),
            ("integer", {"minimum": 0}, {"minimum": 1}, "it: minimum changed from 0 to 1"),
            ("integer", {"format": "int64"}, {"format": "int32"}, "it: format changed from int64 to int32"),
            ("number", {}, {"type": "integer"}, "it: no longer accepts number"),
            ("string", {"minLength": 1}, {"minLength": 2}, "it: minLength changed from 1 to 2"),
            ("string", {"maxLength": 9}, {"allOf": [{"maxLength": 8}, {"maxLength": 9}]}, "it: maxLength changed from 9 to 8"),
            ("string", {"enum": ["a", "b"]}, {"enum": ["a"]}, 'it: no longer accepts "b"'),
            ("string", {}, {"const": "a"}, "it: enum changed from none to ['a']"),
            ("array", {}, {"minItems": 1}, "it: minItems changed from none to 1"),
            ("array", {}, {"uniqueItems": True}, "it: uniqueItems changed from none to True"),
            (
                "object",
                {"additionalProperties": {"type": "string"}},
                {"additionalProperties": False},
                "it{}: no longer accepts string",
            ),
        ]:
            with self.subTest(expected):
                self.assertEqual(breaks({"type": kind} | wide, {"type": kind} | narrow), [expected])
                self.assertEqual(breaks({"type": kind} | narrow, {"type": kind} | wide), [])

    def test_a_schema_may_contain_itself(self):
        tree = {"$ref": "#/tree"}
        old = {"tree": {"type": "array", "items": tree}}
        new = changed(old, ("tree", "maxItems"), 2)
        found = openapi.Comparison(old, new, is_request=True).schema("it", tree, tree)
        self.assertEqual(found, ["it: maxItems changed from none to 2"])

    def test_a_field_that_is_named_like_prose_is_kept(self):
        schema = {"description": "An endpoint.", "properties": {"description": {"type": "string", "example": "Shop"}}}
        self.assertEqual(openapi.without_prose(schema), {"properties": {"description": {"type": "string"}}})


class CommandLine(Case):
    def test_a_damaged_command_is_named(self):
        name = "onceward limit check"
        inputs = (name, "inputs")
        changes = [
            ((name,), REMOVED, f"{name}: vanished"),
            ((name, "variables"), ["ONCEWARD_URL"], f"{name}: the variable ONCEWARD_TOKEN vanished"),
            ((name, "needs_command"), True, f"{name}: a subcommand became required"),
            ((*inputs, "--json"), REMOVED, f"{name} --json: vanished"),
            ((*inputs, "--json", "value"), "required", f"{name} --json: needs a value"),
            ((*inputs, "--help", "short"), REMOVED, f"{name} --help: short changed from -h to none"),
            ((*inputs, "--cost", "default"), "2", f"{name} --cost: default changed from 1 to 2"),
            ((*inputs, "--cost", "required"), True, f"{name} --cost: became required"),
            ((*inputs, "--url", "repeats"), REMOVED, f"{name} --url: can't be repeated"),
            ((*inputs, "argument 1", "name"), "KEY", f"{name} argument 1: name changed from POLICY to KEY"),
            ((*inputs, "argument 2"), REMOVED, f"{name} argument 2: vanished"),
            ((*inputs, "argument 3"), {"required": True}, f"{name} argument 3: became required"),
            ((*inputs, "--region"), {"value": "required"}),
            (
                ("onceward policy set", "inputs", "--algorithm", "choices"),
                ["token-bucket", "calendar", "concurrency"],
                "onceward policy set --algorithm: the value sliding-window vanished",
            ),
        ]
        self.assert_named(command_line, changes)

    def test_the_long_form_of_help_is_read(self):
        page = (
            "Usage: onceward send [OPTIONS] --to <URL> [FILE]...\n\nArguments:\n  [FILE]...\n          What to send\n\n"
            "Options:\n  -t, --to <URL>\n          Where to\n\n          [env: ONCEWARD_TO=]\n\n"
            "      --mode <MODE>\n          Possible values:\n          - fast: At once\n          - slow\n\n"
            "          [default: fast]\n"
        )
        inputs = {
            "argument 1": {"name": "FILE", "repeats": True},
            "--to": {"short": "-t", "value": "required", "required": True},
            "--mode": {"value": "required", "choices": ["fast", "slow"], "default": "fast"},
        }
        self.assertEqual(command_line.parse(page), ({"inputs": inputs, "needs_command": False, "variables": ["ONCEWARD_TO"]}, []))


class Metrics(Case):
    def test_a_damaged_metric_is_named(self):
        name = "onceward_http_requests_total"
        changes = [
            ((name,), REMOVED, f"{name}: vanished"),
            ((name, "type"), "gauge", f"{name}: the type changed from counter to gauge"),
            ((name, "labels"), ["method", "path"], f"{name}: the label class vanished"),
            ((name, "labels"), ["class", "method", "path", "zone"]),
        ]
        self.assert_named(metrics, changes)

    def test_a_label_that_some_samples_lack_does_not_count(self):
        text = '# TYPE a counter\na_total{path="/{b}",class="2xx"} 1\na_total{path="c=\\"d\\""} 1\n# EOF\n'
        self.assertEqual(metrics.parse(text), {"a_total": {"type": "counter", "labels": ["path"]}})


class Settings(Case):
    """These tests give the real program the record of a release that accepted more."""

    def breaks(self, example="", defaults=None, cases=()):
        return list(settings.breaks(os.environ["ONCEWARD_BIN"], {"defaults": defaults or {}, "cases": cases}, example))

    def test_a_refused_setting_bound_or_choice_is_named_for_files_and_variables(self):
        for name, value in [("http.colour", "red"), ("node.id", 65536), ("log.format", "xml")]:
            with self.subTest(name):
                in_file, in_variables = self.breaks(cases=[{"given": {name: value}}])
                self.assertRegex(in_file, f"in a file: refused: .*{name}")
                self.assertRegex(in_variables, f"in variables: refused: .*{name}")

    def test_a_refused_example_file_is_named(self):
        (line,) = self.breaks(example="[http]\ncolour = 'red'")
        self.assertRegex(line, "^the example file: refused: .*http.colour")

    def test_a_changed_default_is_named(self):
        self.assertEqual(self.breaks(defaults={"node.id": 2}), ["node.id: the default changed from 2 to 1"])

    def test_a_setting_with_another_effect_is_named(self):
        found = self.breaks(cases=[{"given": {"node.id": 2}, "shown": {"node.id": 3}}])
        self.assertEqual(found, [f'{{ "node.id" = 2 }} in {way}: node.id is 2 instead of 3' for way in ("a file", "variables")])


class Exceptions(Case):
    def test_an_exception_allows_only_its_own_breaks_in_its_own_release(self):
        breaks = {"one": ["a[].b: vanished", "c: vanished"], "two": ["a[].b: vanished"]}
        self.assertEqual(exceptions.judge(breaks, [("one", "a[].*: vanished")]), ["one: c: vanished", "two: a[].b: vanished"])

    def test_an_exception_that_is_not_needed_is_named(self):
        self.assertEqual(exceptions.judge({"one": []}, [("one", "a: *")]), ["one: this exception is not needed: a: *"])
