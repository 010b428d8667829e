// Tests the stream of server-sent events at /v1/events. Each stream begins with a "now" event that has the current
// state.
import { assert, assertEquals, assertThrows } from "@std/assert";
import { readEvents, type StreamEvent } from "../../../base/mod.ts";
import { type ApiTestNode, withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { EventStreams, MAX_EVENT_SUBSCRIBERS } from "../../health/events/stream.ts";
import { Problem } from "../http/problem.ts";
import { EventJournal, MAX_EVENTS } from "./event_journal.ts";

/** Reads a stream of events to its end, which needs `once=true`. */
async function eventsOf(
  node: ApiTestNode,
  query: string,
  headers: Record<string, string> = {},
): Promise<StreamEvent[]> {
  const response = await node.fetch(`/v1/events${query}`, { headers });
  assertEquals(response.status, 200);
  assert(response.body);
  return await Array.fromAsync(readEvents(response.body));
}

Deno.test("the event stream starts with the current state, followed by past events on request", () =>
  withNode(async (node) => {
    const [now, ...before] = await eventsOf(node, "?last=1024&once=true");
    const state = JSON.parse(now?.data ?? "");
    assertEquals([now?.event, state.node, state.leader_id, state.members], ["now", 1, 1, [1]]);

    const kinds = before.map(({ event }) => event);
    assert(kinds.includes("leader") && kinds.includes("raft_role"));
    assertEquals((await eventsOf(node, "?once=true")).length, 1);
  }));

Deno.test("the event stream delivers live events of the requested kinds only", () =>
  withNode(async (node) => {
    const response = await node.fetch("/v1/events?kinds=paused,log_level");
    assert(response.body);

    const events = readEvents(response.body);
    assertEquals((await events.next()).value?.event, "now");

    await node.ask("PUT", "/v1/log-level", { level: "warning" });
    await node.ask("POST", "/v1/metrics/reset", {});
    await node.ask("POST", "/v1/pause", {});

    for (const expected of ["log_level", "paused"]) {
      assertEquals((await events.next()).value?.event, expected);
    }

    await events.return(undefined);
  }));

Deno.test("a client that reconnects with Last-Event-ID gets each missed event once", () =>
  withNode(async (node) => {
    const [now] = await eventsOf(node, "?once=true");
    assert(now?.id);

    await node.ask("POST", "/v1/pause", {});
    await node.ask("POST", "/v1/resume", {});
    const missed = await eventsOf(node, "?once=true&kinds=paused", { "last-event-id": now.id });
    const pausedStates = missed.map(({ event, data }) => [event, /true|false/.exec(data)?.[0]]);
    assertEquals(pausedStates, [["now", "false"], ["paused", "true"], ["paused", "false"]]);
    const last = missed.at(-1)?.id ?? "";
    const none = await eventsOf(node, "?once=true&kinds=paused", { "last-event-id": last });
    assertEquals(none.map(({ event }) => event), ["now"]);
  }));

Deno.test("a client with another node's event ID gets a lost event, and then all retained events", () =>
  withNode(async (node) => {
    const events = await eventsOf(node, "?once=true", { "last-event-id": "00000000-7" });
    const [now, lost, ...others] = events;

    assertEquals([now?.event, lost?.event], ["now", "lost"]);
    assertEquals(JSON.parse(lost?.data ?? "").lost, null);
    assert(others.length > 0);
  }));

Deno.test("subscribers get an end event when the node stops", async () => {
  const streams: Promise<StreamEvent[]>[] = [];
  await withNode(async (node) => {
    const response = await node.fetch("/v1/events");
    assert(response.body);
    streams.push(Array.fromAsync(readEvents(response.body)));
  });
  const [events] = await Promise.all(streams);

  assertEquals(events?.at(-1)?.event, "end");
});

Deno.test("malformed requests for events are refused", () =>
  withNode(async ({ ask }) => {
    const cases: [query: string, headers: Record<string, string>][] = [
      ["?kinds=leader,nonsense", {}],
      ["?last=many", {}],
      ["?once=maybe", {}],
      ["", { "last-event-id": "17" }],
    ];

    for (const [query, headers] of cases) {
      const path = `/v1/events${query}`;
      const { status, body } = await ask("GET", path, undefined, headers);
      assertEquals([status, body.code], [400, "bad_request"], path);
    }
  }));

const ALL = { last: 0, kinds: "", once: false };

function streamsOf(journal: EventJournal): EventStreams {
  return new EventStreams({ id: 1, journal, signal: new AbortController().signal }, () => ({}));
}

function recordEvents(journal: EventJournal, count: number): void {
  for (let n = 0; n < count; n++) {
    journal.record({ kind: "paused", text: "", fields: {} });
  }
}

Deno.test("a slow subscriber buffers nothing, and learns how many events it has lost", async () => {
  const journal = new EventJournal();
  const reader = streamsOf(journal).follow(ALL, new Request("http://node")).getReader();

  /** The next event as "KIND NUMBER", followed by the count of lost events if it has one. */
  const next = async (): Promise<string> => {
    const { event, id, data = "" } = (await reader.read()).value ?? {};
    return [event, String(id).split("-")[1], ...data.match(/(?<="lost":)\d+/) ?? []].join(" ");
  };
  assertEquals(await next(), "now 0");

  recordEvents(journal, 1);
  assertEquals(await next(), "paused 1");

  recordEvents(journal, 1);
  assertEquals(await next(), "paused 2");

  // The journal overflows. The events from 3 up to the oldest retained one are lost.
  recordEvents(journal, 3 * MAX_EVENTS);
  const oldest = journal.oldest();
  assertEquals([await next(), await next()], [`lost ${oldest - 1} ${oldest - 3}`, `paused ${oldest}`]);

  await reader.cancel();
});

Deno.test("subscribers beyond the limit are refused until one leaves", async () => {
  const streams = streamsOf(new EventJournal());
  const follow = (): ReadableStream => streams.follow(ALL, new Request("http://node"));
  const open = Array.from({ length: MAX_EVENT_SUBSCRIBERS }, follow);
  assertEquals(assertThrows(follow, Problem).code, "busy");

  await open.pop()?.cancel();
  await Promise.all([...open, follow()].map((stream) => stream.cancel()));
});
