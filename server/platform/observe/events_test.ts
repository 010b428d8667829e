// Tests the server-sent events at /v1/events. Each stream begins with a "now" event that has the current state. A node
// retains its latest events in a journal, and numbers them: an event's ID is "JOURNAL-NUMBER". `withNode()` runs a
// cluster that consists of node 1, and `ask()` sends it a JSON request.
import { assert, assertEquals, assertGreater, assertThrows } from "@std/assert";
import { readEvents, type StreamEvent } from "../../../base/mod.ts";
import { type ApiTestNode, withNode } from "../../../tests/kits/server/api/api_kit.ts";
import { EventStreams, MAX_EVENT_SUBSCRIBERS } from "../../health/events/stream.ts";
import { Problem } from "../http/problem.ts";
import { EventJournal, MAX_EVENTS } from "./event_journal.ts";

/** Reads a stream to its end. The query needs `once=true`, which ends the stream after the past events. */
async function fetchEvents(node: ApiTestNode, query: string, lastEventId?: string): Promise<StreamEvent[]> {
  const headers: Record<string, string> = lastEventId ? { "last-event-id": lastEventId } : {};
  const response = await node.fetch(`/v1/events${query}`, { headers });
  assertEquals(response.status, 200);
  assert(response.body);
  return await Array.fromAsync(readEvents(response.body));
}

function kindsOf(events: readonly StreamEvent[]): unknown[] {
  return events.map(({ event }) => event);
}

Deno.test("a new event stream", (t) =>
  withNode(async (node) => {
    await t.step("starts with the current state", async () => {
      const [first] = await fetchEvents(node, `?last=${MAX_EVENTS}&once=true`);

      assertEquals(first?.event, "now");
      const state = JSON.parse(first?.data ?? "");
      assertEquals(state.node, 1);
      assertEquals(state.leader_id, 1);
      assertEquals(state.members, [1]);
    });

    await t.step("includes past events only on request", async () => {
      const requested = kindsOf(await fetchEvents(node, `?last=${MAX_EVENTS}&once=true`));
      const byDefault = kindsOf(await fetchEvents(node, "?once=true"));

      // These two are from the node's election at its start.
      assert(requested.includes("leader"));
      assert(requested.includes("raft_role"));
      assertEquals(byDefault, ["now"]);
    });
  }));

Deno.test("the event stream delivers live events of the requested kinds only", () =>
  withNode(async (node) => {
    const response = await node.fetch("/v1/events?kinds=paused,log_level");
    assert(response.body);
    const events = readEvents(response.body);
    const nextKind = async () => (await events.next()).value?.event;
    assertEquals(await nextKind(), "now");

    await node.ask("PUT", "/v1/log-level", { level: "warning" });
    await node.ask("POST", "/v1/metrics/reset", {}); // Its event was not requested.
    await node.ask("POST", "/v1/pause", {});

    assertEquals(await nextKind(), "log_level");
    assertEquals(await nextKind(), "paused");
    await events.return(undefined);
  }));

Deno.test("a client that reconnects with Last-Event-ID gets each missed event once", () =>
  withNode(async (node) => {
    const [lastSeen] = await fetchEvents(node, "?once=true");
    assert(lastSeen?.id);
    await node.ask("POST", "/v1/pause", {});
    await node.ask("POST", "/v1/resume", {});

    const missed = await fetchEvents(node, "?once=true&kinds=paused", lastSeen.id);
    const missedAgain = await fetchEvents(node, "?once=true&kinds=paused", missed.at(-1)?.id ?? "");

    assertEquals(kindsOf(missed), ["now", "paused", "paused"]);
    // The current state, then the pause, and then the resume, which is a "paused" event too.
    const pausedFlags = missed.map(({ data }) => /true|false/.exec(data)?.[0]);
    assertEquals(pausedFlags, ["false", "true", "false"]);
    assertEquals(kindsOf(missedAgain), ["now"]);
  }));

Deno.test("a client with another journal's event ID learns that it has lost an unknown number of events", () =>
  withNode(async (node) => {
    const idFromAnotherJournal = "00000000-7";

    const [first, second, ...retained] = await fetchEvents(node, "?once=true", idFromAnotherJournal);

    assertEquals(first?.event, "now");
    assertEquals(second?.event, "lost");
    assertEquals(JSON.parse(second?.data ?? "").lost, null);
    assertGreater(retained.length, 0);
  }));

Deno.test("subscribers get an end event when the node stops", async () => {
  let reading = Promise.resolve<StreamEvent[]>([]);

  // The node stops when this callback returns.
  await withNode(async (node) => {
    const response = await node.fetch("/v1/events");
    assert(response.body);
    reading = Array.fromAsync(readEvents(response.body));
  });
  const events = await reading;

  assertEquals(events.at(-1)?.event, "end");
});

Deno.test("a malformed request for events is refused", (t) =>
  withNode(async ({ ask }) => {
    const cases = [
      { name: "an unknown kind", query: "?kinds=leader,nonsense" },
      { name: "a count that is no number", query: "?last=many" },
      { name: "a flag that is no boolean", query: "?once=maybe" },
      { name: "an event ID without a journal", query: "", headers: { "last-event-id": "17" } },
    ];

    for (const { name, query, headers } of cases) {
      await t.step(name, async () => {
        const { status, body } = await ask("GET", `/v1/events${query}`, undefined, headers);

        assertEquals(status, 400);
        assertEquals(body.code, "bad_request");
      });
    }
  }));

function createStreams(journal = new EventJournal()): EventStreams {
  return new EventStreams({ id: 1, journal, signal: new AbortController().signal }, () => ({}));
}

/** Subscribes to live events of all kinds. */
function subscribe(streams: EventStreams): ReturnType<EventStreams["follow"]> {
  return streams.follow({ last: 0, kinds: "", once: false }, new Request("http://node"));
}

function recordEvents(journal: EventJournal, count: number): void {
  for (let n = 0; n < count; n++) journal.record({ kind: "paused", text: "", fields: {} });
}

/** Reads one event. `lost` is the number of events that it reports as lost. */
async function readEvent(
  reader: ReadableStreamDefaultReader,
): Promise<{ kind: string; number: number; lost?: number }> {
  const { event, id, data = "{}" } = (await reader.read()).value ?? {};
  const { lost } = JSON.parse(data);
  const number = Number(id?.split("-")[1]);
  return lost === undefined ? { kind: event, number } : { kind: event, number, lost };
}

Deno.test("a subscriber that falls behind the journal learns how many events it has lost", async () => {
  const journal = new EventJournal();
  const reader = subscribe(createStreams(journal)).getReader();
  assertEquals(await readEvent(reader), { kind: "now", number: 0 });
  const readCount = 2;
  for (let number = 1; number <= readCount; number++) {
    recordEvents(journal, 1);
    assertEquals(await readEvent(reader), { kind: "paused", number });
  }

  recordEvents(journal, 3 * MAX_EVENTS);

  const lastEvicted = journal.oldest() - 1;
  assertEquals(await readEvent(reader), { kind: "lost", number: lastEvicted, lost: lastEvicted - readCount });
  assertEquals(await readEvent(reader), { kind: "paused", number: journal.oldest() });
  await reader.cancel();
});

Deno.test("subscribers beyond the limit are refused until one leaves", async () => {
  const streams = createStreams();
  const subscribers = Array.from({ length: MAX_EVENT_SUBSCRIBERS }, () => subscribe(streams));

  const problem = assertThrows(() => subscribe(streams), Problem);
  assertEquals(problem.code, "busy");

  await subscribers.pop()?.cancel();
  subscribers.push(subscribe(streams));

  await Promise.all(subscribers.map((stream) => stream.cancel()));
});
