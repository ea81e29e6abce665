"""What every client must do, with the default options of its middleware. A request that gets 200 has passed unchecked."""

import asyncio
import random
import socket
import time
from functools import partial

from servers import (
    decision,
    frozen,
    is_batch_of_keys,
    node,
    overloaded,
    proxy,
    refusing,
    requests_of,
    resetting,
    send_lines,
    shedding,
    slow,
    when,
)

SCENARIOS = {}


def scenario(run):
    SCENARIOS[run.__name__] = run


def scenarios(**cases):
    return lambda run: SCENARIOS.update({f"{run.__name__}[{name}]": partial(run, case) for name, case in cases.items()})


def same(found, *allowed):
    assert found in allowed, f"{found} instead of {allowed[0]}"


async def until(holds):
    for _ in range(600):
        if holds():
            return
        await asyncio.sleep(0.05)
    raise AssertionError("this never happened")


def at_random(share):
    draw = random.Random(1).random
    return lambda _: draw() < share


def beyond_one_a_second():
    used = set()

    def is_beyond(_):
        second = int(time.monotonic())
        return second in used or used.add(second)

    return is_beyond


def at_the_first_address():
    """The system may sort the addresses of a name, so the first is the one that is called first."""
    called = {}
    return lambda call: called.setdefault("first", call.server) is call.server


def the_first(count, name):
    """Chooses that many of the calls that begin, complete or abandon a key."""
    return lambda call: requests_of(call, name) and len(sent(call.server, name)) <= count


def sent(server, name):
    return [body for call in server.calls for body in requests_of(call, name)]


@scenario
async def an_idle_connection_expires(world):
    server = await world.server(node)
    await world.in_turn(1)
    await asyncio.sleep(20)
    same((await world.in_turn(1), server.calls[-1].connection > 0), ({429}, True))
    await until(lambda: server.calls[0].writer not in server.open)


# One address


@scenarios(
    three_of_four_calls=when(at_random(0.75), proxy(503)),
    all_but_one_call_a_second=when(beyond_one_a_second(), proxy(503)),
    by_resets=when(at_random(0.75), resetting),
)
async def a_balancer_that_sheds_load_is_no_outage(behave, world):
    await world.server(behave)
    same((await world.in_turn(8) | await world.at_once(60)) - {429, 503}, set())


@scenarios(
    every_fifth_gets_502=when(lambda call: call.number % 5 == 0, proxy(502)),
    every_fifth_is_reset=when(lambda call: call.number % 5 == 0, resetting),
    two_are_lost=when(lambda call: call.number in (0, 15), frozen),
    its_connection_leads_to_a_frozen_node=when(lambda call: call.connection == 0, frozen),
)
async def a_call_that_fails_is_sent_again(behave, world):
    await world.server(behave)
    same(await world.in_turn(20), {429})


@scenario
async def a_check_is_not_sent_again_to_a_balancer_that_asks_for_a_pause(world):
    await world.server(when(lambda call: call.number == 0, lambda call: call.send(503, "", "retry-after: 1")))
    same(await world.in_turn(1), {503})


@scenario
async def an_overloaded_node_is_no_outage(world):
    await world.server(overloaded)
    same(await world.at_once(60), {503})


@scenarios(frozen=frozen, resetting=resetting, a_balancer_without_nodes=proxy(503))
async def requests_leave_the_first_address_of_a_name(behave, world):
    behave = when(at_the_first_address(), behave)
    await world.server(behave), await world.server(behave)
    world.urls = [world.named]
    same(await world.at_once(15) | await world.in_turn(15), {429})


@scenarios(frozen=frozen, overloaded=overloaded)
async def calls_leave_the_first_address_of_a_name(behave, world):
    behave = when(at_the_first_address(), behave)
    await world.server(behave), await world.server(behave)
    world.urls = [world.named]
    same(await world.in_turn(3, "once"), {"done"})


@scenario
async def an_address_that_takes_no_connection_is_passed_over(world):
    # Once its backlog is full, a listener ignores connections as a host that is cut off does.
    address = world.address(), world.port
    world.ending.enter_context(socket.create_server(address, backlog=0))
    world.ending.enter_context(socket.create_connection(address))
    await world.server(node)
    world.urls = [world.named]
    same(await world.in_turn(5), {429})


@scenarios(two_urls=False, two_addresses=True)
async def a_caller_that_gives_up_early_leaves_a_frozen_node(is_named, world):
    behave = when(at_the_first_address(), frozen)
    await world.server(behave), await world.server(behave)
    world.urls = [world.named] if is_named else world.urls
    same(await world.in_turn(30, "hasty check"), {"gave up", "denied"})


# Batches of keys


@scenarios(
    frozen=frozen,
    overloaded=overloaded,
    resetting=resetting,
    half_of_the_lines=lambda call: send_lines(call, len(call.body["requests"]) // 2),
    by_a_proxy_without_the_route=proxy(404),
    by_a_proxy_that_allows_only_known_paths=proxy(403),
)
async def a_key_keeps_its_attempt_if_its_batch_fails(behave, world):
    is_first = at_the_first_address()
    behave = when(lambda call: is_first(call) and is_batch_of_keys(call), behave)
    servers = await world.server(behave), await world.server(behave)
    same(await world.at_once(100, "once"), {"done"})
    calls = [call for server in servers for call in server.calls]
    attempts = {(begin["key"], begin["attempt_id"]) for call in calls for begin in requests_of(call, "begin")}
    completed = {completion["key"] for call in calls for completion in requests_of(call, "complete")}
    same((any(map(is_batch_of_keys, calls)), len(attempts), len(completed)), (True, 100, 100))


@scenario
async def frozen_batches_of_begins_starve_no_completion(world):
    server = await world.server(when(lambda call: requests_of(call, "begin"), frozen))
    results = asyncio.create_task(world.at_once(600, "once"))
    await until(lambda: any(map(is_batch_of_keys, server.calls)))
    node(server.calls[0])
    await until(lambda: any(requests_of(call, "complete") for call in server.calls))
    server.behave = node
    for call in server.calls[1:]:
        if requests_of(call, "begin"):
            node(call)
    same((await results, server.most_open < 300), ({"done"}, True))


# Calls on keys that are shed


@scenarios(**{f"{name}_{status}": (name, status) for name in ("begin", "complete") for status in (408, 429)})
async def a_call_that_is_shed_is_retried(case, world):
    name, status = case
    server = await world.server(when(the_first(3, name), shedding(status)))
    same(await world.in_turn(1, "once"), {"done"})
    same(sent(server, name), sent(server, name)[:1] * 4)


@scenarios(**{f"{name}_{status}": (name, status) for name in ("begin", "complete") for status in (429, 503)})
async def a_call_on_a_key_does_not_wait_for_a_long_retry_after(case, world):
    name, status = case
    server = await world.server(when(the_first(2, name), shedding(status, "retry-after: 600")))
    same(await world.in_turn(1, "once"), {"done"})
    same(sent(server, name), sent(server, name)[:1] * 3)


@scenarios(with_408=408, with_429=429)
async def batches_go_on_after_one_is_shed(status, world):
    def kinds(calls):
        return {name for name in ("begin", "complete") for call in filter(is_batch_of_keys, calls) if requests_of(call, name)}

    def is_first_of_its_kind(call):
        return kinds([call]) - kinds(call.server.calls[:-1])

    server = await world.server(when(is_first_of_its_kind, shedding(status), otherwise=slow))
    same((await world.at_once(100, "once"), kinds(server.calls)), ({"done"}, {"begin", "complete"}))
    before = len(server.calls)
    same((await world.at_once(100, "once"), kinds(server.calls[before:])), ({"done"}, {"begin", "complete"}))
    same(len({completion["key"] for completion in sent(server, "complete")}), 200)


@scenarios(by_a_node=refusing(401, "unauthenticated"), by_a_proxy=proxy(403))
async def a_completion_that_is_refused_is_no_success(behave, world):
    await world.server(when(lambda call: requests_of(call, "complete"), behave))
    assert "done" not in await world.in_turn(1, "once")


# Begins whose outcome is unknown


def abandon_of(begin):
    return {name: begin[name] for name in ("account", "key", "attempt_id")}


@scenario
async def an_attempt_whose_begins_are_all_lost_is_abandoned_by_its_id(world):
    server = await world.server(when(lambda call: requests_of(call, "begin"), refusing(504, "outcome_unknown")))
    assert "done" not in await world.in_turn(1, "once")
    await until(lambda: sent(server, "abandon"))
    same(sent(server, "abandon"), [abandon_of(sent(server, "begin")[0])])


@scenarios(
    its_lease_has_ended=(refusing(504, "outcome_unknown"), refusing(409, "indeterminate")),
    its_lease_has_ended_after_a_reset=(resetting, refusing(409, "indeterminate")),
    by_a_proxy=(proxy(502), proxy(403)),
)
async def an_attempt_whose_retry_is_refused_is_abandoned_by_its_id(case, world):
    begins = when(the_first(1, "begin"), case[0], otherwise=case[1])
    server = await world.server(when(lambda call: requests_of(call, "begin"), begins))
    assert "done" not in await world.in_turn(1, "once")
    await until(lambda: sent(server, "abandon"))
    same((sent(server, "abandon"), len(sent(server, "begin"))), ([abandon_of(sent(server, "begin")[0])], 2))


@scenarios(with_408=shedding(408), with_429=shedding(429), with_a_long_retry_after=shedding(429, "retry-after: 600"))
async def an_abandon_that_is_shed_is_retried(behave, world):
    begins = when(the_first(1, "begin"), refusing(504, "outcome_unknown"), otherwise=refusing(409, "indeterminate"))
    others = when(the_first(3, "abandon"), behave)
    server = await world.server(when(lambda call: requests_of(call, "begin"), begins, otherwise=others))
    assert "done" not in await world.in_turn(1, "once")
    await until(lambda: len(sent(server, "abandon")) > 3)
    same(sent(server, "abandon"), [abandon_of(sent(server, "begin")[0])] * 4)


# Outages


@scenarios(dead=None, resetting=resetting, a_balancer_without_nodes=proxy(503))
async def requests_pass_in_an_outage_and_the_first_one_after_it_is_checked(behave, world):
    server = await world.server(node)
    same(await world.in_turn(1), {429})
    server.behave = behave or server.stop()
    same(await world.at_once(60) | await world.in_turn(5), {200})
    server.behave = node
    if behave is None:
        await server.start()
    same(await world.in_turn(1), {429})


@scenarios(by_address=False, by_name=True)
async def requests_pass_without_waiting_for_a_frozen_node_until_it_thaws(is_named, world):
    server = await world.server(frozen)
    world.urls = [world.named] if is_named else world.urls
    same(await world.at_once(60), {200})
    same((await world.do("request", ["later"]), any("later" in str(call.body) for call in server.calls)), ([200], False))
    server.behave = node
    while await world.in_turn(1) != {429}:  # noqa: ASYNC110
        await asyncio.sleep(0.1)


@scenarios(at_once=None, after_the_first_bytes=b"")
async def a_balancer_that_accepts_and_closes_is_an_outage(reply, world):
    await world.without_http(reply)
    same(await world.in_turn(3), {200})


@scenario
async def the_wrong_scheme_is_no_outage(world):
    # These are what a node answers: without TLS an error, and with it an alert.
    await world.without_http(b"HTTP/1.1 400 x\r\n\r\n" if world.named.startswith("https") else b"\x15\3\3\0\2\2\x32")
    same(await world.in_turn(3) | await world.at_once(5), {503})


# Names


@scenario
async def an_absolute_name_gets_the_usual_headers(world):
    server = await world.server(node)
    world.urls = [world.named.replace(".test", ".test.")]
    same(await world.in_turn(1) | await world.in_turn(1, "once"), {429, "done"})
    for call in (call for call in server.calls if call.body):
        for header in "user-agent: onceward-client", "accept-encoding: identity", "authorization: bearer secret":
            assert f"\n{header}\r" in call.head, call.head


@scenarios(unknown=False, silent_resolver=True)
async def a_name_without_an_address_is_an_outage(is_silent, world):
    world.urls = [world.named]
    if is_silent:
        world.resolver.silent.add(world.name)
    same(await world.in_turn(20), {200})
    assert not is_silent or world.resolver.lookups[world.name] < 20


@scenarios(unknown=False, silent_resolver=True)
async def the_last_address_serves_if_a_lookup_fails(is_silent, world):
    await world.server(lambda call: node(call, "connection: close"))
    world.urls = [world.named]
    same(await world.in_turn(1), {429})
    (world.resolver.silent.add if is_silent else world.resolver.names.pop)(world.name)
    same(await world.in_turn(20), {429})
    assert not is_silent or world.resolver.lookups[world.name] < 20


@scenario
async def a_name_is_followed_to_its_new_address(world):
    old = await world.server(node)
    world.urls = [world.named]
    same(await world.in_turn(1), {429})
    new = await world.server(node)
    world.urls, world.resolver.names[world.name] = [world.named], [new.address]
    old.stop()
    same(await world.in_turn(5), {429})


@scenarios(right=(None, 429), for_another_name=("other.test", 503))
async def tls_needs_a_certificate_for_the_name(case, world):
    await world.server(node, certified=case[0] or world.name)
    world.urls = [world.named.replace("http:", "https:")]
    same(await world.in_turn(2) | await world.at_once(5), {case[1]})


@scenarios(temporary=307, permanent=308)
async def a_redirect_is_followed(status, world):
    target = await world.server(node)
    world.urls = [(await world.server(lambda call: call.send(status, "", f"location: {target.url}{call.path}"))).url]
    same(await world.at_once(5) | await world.in_turn(1, "once"), {429, "done"})


# Connections


@scenario
async def a_client_for_each_request_opens_no_connection_for_each(world):
    server = await world.server(node)
    same(await world.in_turn(100, "check with a new client"), {"denied"})
    assert len({call.connection for call in server.calls}) < 50


@scenario
async def close_ends_the_connections(world):
    server = await world.server(node)
    same(await world.in_turn(1) | await world.in_turn(1, "close"), {429, "closed"})
    same((await world.in_turn(1, "check with a new client"), server.calls[-1].connection > 0), ({"denied"}, True))
    await until(lambda: server.calls[0].writer not in server.open)


@scenario
async def stray_bytes_on_an_idle_connection_are_no_answer(world):
    server = await world.server(node)
    same(await world.in_turn(1), {429})
    server.calls[0].answer(200, decision(True))
    await asyncio.sleep(2)
    same(await world.in_turn(2), {429})


@scenario
async def an_answer_with_two_lengths_admits_nothing(world):
    def ambiguous(call):
        call.writer.write(b"HTTP/1.1 200 x\r\ncontent-length: 1\r\nx: ")
        call.answer(200, decision(True))

    await world.server(when(lambda call: call.number == 0, ambiguous))
    same(await world.in_turn(1), {429}, {503})


@scenario
async def single_begins_share_few_connections_and_starve_no_completion(world):
    without_batches = when(is_batch_of_keys, proxy(404))
    server = await world.server(lambda call: (frozen if call.path.endswith("begin") else without_batches)(call))
    results = asyncio.create_task(world.at_once(600, "once"))

    def calls(name):
        return [call for call in server.calls if call.path.endswith(name)]

    await until(lambda: len(calls("begin")) >= 60)
    answered = []
    while not calls("complete"):
        if calls("begin")[-1] not in answered:
            answered.append(calls("begin")[-1])
            node(answered[-1])
        await asyncio.sleep(0.5)
    begun, server.behave = {call.body["key"] for call in calls("begin")}, without_batches
    for call in set(calls("begin")) - set(answered):
        node(call)
    same((await results, len(begun) < 600, server.most_open < 300), ({"done"}, True, True))


@scenario
async def callers_that_wait_for_one_key_share_few_connections(world):
    def held(call):
        asyncio.get_running_loop().call_later(call.body.get("wait_ms", 0) / 1000, call.answer, 409, {"code": "in_progress"})

    server = await world.server(held)
    results = asyncio.create_task(world.do("once", ["one"] * 600))
    await until(lambda: len(server.calls) > 1_200)
    server.behave = lambda call: call.answer(200, {"state": "completed", "response": {"headers": {}, "body": '"done"'}})
    same((set(await results), server.most_open < 300), ({"done"}, True))
