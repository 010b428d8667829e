// A standalone router runs apart from the nodes, and polls them with an API token. Each node keeps a roster of these
// routers, and the status shows the merged rosters. A poll carries the result of the router's self-test (a trial
// connection through itself). A router that stops cleanly says goodbye; one that just stops polling is shown as lost.
// By default, a poll is from the healthy router "first" at 10.0.0.9, with one session and the token "web". It reaches
// both nodes, and has a `report` on the router's progress in planned stops of PostgreSQL.
import { assert, assertEquals } from "@std/assert";
import { PASSING, routerPoll, selfTestIn } from "../../tests/kits/server/router_poll_kit.ts";
import type { RoutersJson } from "../status/router_schemas.ts";
import { LOST_MS, mergeRosters, RouterRoster } from "./roster.ts";
import { FORGOTTEN_MS } from "./router_update.ts";
import type { RouterPoll } from "./schemas.ts";

/** An arbitrary time of day. */
const WALL_MS = Date.UTC(2027, 0, 1);
/** Long enough without a poll for a router to count as lost. */
const SILENCE_MS = FORGOTTEN_MS + 1;
/** Longer than the 30 seconds for which a router may run beside its replacement. */
const BEYOND_OVERLAP_MS = 60_000;
/** A last poll. Without a report, the router no longer takes part in planned stops of PostgreSQL either. */
const GOODBYE = { goodbye: true, report: null };
/** A release without self-tests, which reports none of these fields. */
const OLDER_RELEASE = { selfTest: undefined, release: undefined, sessions: undefined };
/** A longer error is truncated. */
const MAX_ERROR_CHARS = 300;
/** The limit on what a node sends of its roster: a little over half of a 64 KB message. */
const MAX_EXTRACT_BYTES = 36 * 1024;

/** The rosters of two nodes, with one clock. */
class Nodes {
  nowMs = 0;
  /** How often a roster has announced a change to the other nodes. */
  changes = 0;
  a = this.start();
  b = this.start();
  #sequence = 0;

  start(): RouterRoster {
    return new RouterRoster({ nowMs: () => this.nowMs }, () => this.changes += 1);
  }

  poll(fields: Partial<RouterPoll>, { token = "web", address = "10.0.0.9", nodes = [this.a, this.b] } = {}): void {
    for (const roster of nodes) roster.record(routerPoll({ sequence: ++this.#sequence, ...fields }), token, address);
  }

  /** The merged rosters. Also asserts that the order of merging does not matter. */
  status(): Pick<RoutersJson, "standalone" | "tokens"> {
    const extracts = [this.a, this.b].map((roster) => roster.extract(WALL_MS));
    const status = mergeRosters(extracts, WALL_MS);
    assertEquals(mergeRosters(extracts.toReversed(), WALL_MS), status);
    return status;
  }

  /** Each router's token, and either "lost" or the state of its self-test. */
  states(): { token: string; state: string }[] {
    return this.status().standalone.map(({ token, lost_ms, self_test }) => ({
      token,
      state: lost_ms === null ? self_test.state : "lost",
    }));
  }
}

Deno.test("a router that polls several nodes is shown once, with its newest report", () => {
  const nodes = new Nodes();

  nodes.poll({ sessions: 1 });
  nodes.poll({ sessions: 7, selfTest: selfTestIn("failing") }, { nodes: [nodes.b] });

  assertEquals(nodes.states(), [{ token: "web", state: "failing" }]);
  assertEquals(nodes.status().tokens, [{ name: "web", routers: 1, unlisted: 0, sessions: 7 }]);
});

Deno.test("the self-test of an older release is pending while the router has no report yet", () => {
  const nodes = new Nodes();

  nodes.poll({ ...OLDER_RELEASE, report: null });

  assertEquals(nodes.states(), [{ token: "web", state: "pending" }]);
});

Deno.test("the self-test of an older release is unknown once the router reports", () => {
  const nodes = new Nodes();
  nodes.poll({ ...OLDER_RELEASE, report: null });

  nodes.poll(OLDER_RELEASE);

  assertEquals(nodes.states(), [{ token: "web", state: "unknown" }]);
});

Deno.test("a router that stops polling without a goodbye is lost", () => {
  const nodes = new Nodes();
  nodes.poll({});

  nodes.nowMs += SILENCE_MS;

  assertEquals(nodes.states(), [{ token: "web", state: "lost" }]);
  assertEquals(nodes.status().tokens, [], "it no longer counts for its token");
});

Deno.test("a lost router is eventually forgotten", () => {
  const nodes = new Nodes();
  nodes.poll({});

  nodes.nowMs += SILENCE_MS + LOST_MS;

  assertEquals(nodes.states(), []);
});

/** Lets the router "first" poll, runs `events`, and returns the states once all polls are old. */
function statesLongAfter(events: (nodes: Nodes) => void): ReturnType<Nodes["states"]> {
  const nodes = new Nodes();
  nodes.poll({});
  events(nodes);
  nodes.nowMs += SILENCE_MS;
  return nodes.states();
}

Deno.test("a router is not lost after a goodbye", () => {
  const states = statesLongAfter((nodes) => nodes.poll(GOODBYE));

  assertEquals(states, []);
});

Deno.test("a router is not lost if its goodbye reaches only one node", () => {
  const states = statesLongAfter((nodes) => nodes.poll(GOODBYE, { nodes: [nodes.b] }));

  assertEquals(states, []);
});

Deno.test("a router is not lost if an earlier poll arrives after its goodbye", () => {
  const states = statesLongAfter((nodes) => {
    nodes.poll(GOODBYE);
    // Polls are numbered in the order in which they were sent.
    nodes.poll({ sequence: 1 });
  });

  assertEquals(states, []);
});

Deno.test("a router is not lost if it says goodbye with a new token", () => {
  const states = statesLongAfter((nodes) => nodes.poll(GOODBYE, { token: "new" }));

  assertEquals(states, []);
});

// With a report, it still takes part in planned stops, and so must stay visible.
Deno.test("a router is lost if its goodbye still has a report", () => {
  const states = statesLongAfter((nodes) => nodes.poll({ goodbye: true }));

  assertEquals(states, [{ token: "web", state: "lost" }]);
});

// A router that starts with another's token and address is its successor. The other then counts as replaced, not lost.

Deno.test("a crashed router is not lost if its successor stops cleanly", () => {
  const states = statesLongAfter((nodes) => nodes.poll({ router: "next", ...GOODBYE }));

  assertEquals(states, []);
});

Deno.test("a router is not lost if it briefly runs beside its successor", () => {
  const states = statesLongAfter((nodes) => {
    nodes.poll({ router: "next" });
    nodes.nowMs += 1000; // Within the 30 seconds for which they may overlap.
    nodes.poll({ router: "first" });
    nodes.poll({ router: "next", ...GOODBYE });
  });

  assertEquals(states, []);
});

Deno.test("a router at another address is no successor of a lost one", () => {
  const states = statesLongAfter((nodes) => nodes.poll({ router: "next", ...GOODBYE }, { address: "10.0.0.10" }));

  assertEquals(states, [{ token: "web", state: "lost" }]);
});

Deno.test("a router with another token is no successor of a lost one", () => {
  const states = statesLongAfter((nodes) => nodes.poll({ router: "next", ...GOODBYE }, { token: "other" }));

  assertEquals(states, [{ token: "web", state: "lost" }]);
});

Deno.test("a router that started long before another's last poll is not its successor", () => {
  const states = statesLongAfter((nodes) => {
    nodes.poll({ router: "next", ...GOODBYE });
    nodes.nowMs += BEYOND_OVERLAP_MS;
    nodes.poll({ router: "first" });
  });

  assertEquals(states, [{ token: "web", state: "lost" }]);
});

Deno.test("countInContact() leaves out routers that are lost or have said goodbye", () => {
  const nodes = new Nodes();
  nodes.poll({ router: "lost" }, { address: "10.0.0.8" });
  nodes.nowMs += SILENCE_MS;

  nodes.poll({ router: "running" });
  nodes.poll({ router: "stopped", ...GOODBYE }, { token: "other" });

  assertEquals(nodes.a.countInContact(), 1, "only the running one");
});

Deno.test("a lost router is forgotten when another starts with its token and address", () => {
  const nodes = new Nodes();
  nodes.poll({});
  nodes.nowMs += BEYOND_OVERLAP_MS;

  nodes.poll({ router: "next" }, { nodes: [nodes.a] });

  assertEquals(nodes.states(), [{ token: "web", state: "passing" }]);
});

Deno.test("a router is not lost while it reaches one node", () => {
  const nodes = new Nodes();
  nodes.poll({});

  nodes.nowMs += SILENCE_MS;
  nodes.poll({}, { nodes: [nodes.a] });

  assertEquals(nodes.states(), [{ token: "web", state: "passing" }]);
});

Deno.test("a router is not lost because a node has restarted", () => {
  const nodes = new Nodes();
  nodes.poll({});

  nodes.b = nodes.start();

  assertEquals(nodes.states(), [{ token: "web", state: "passing" }]);
});

Deno.test("a router is not lost if the roster of the node that it reaches is too full to list it", () => {
  const nodes = new Nodes();
  // A node lists only about a hundred routers in full.
  const ids = Array.from({ length: 250 }, (_, id) => id);
  const poll = (id: number, node: RouterRoster) =>
    nodes.poll({ router: `r${id}` }, { address: `10.0.1.${id}`, nodes: [node] });
  const lastTen = ids.slice(-10);
  for (const id of lastTen) poll(id, nodes.b);

  nodes.nowMs += SILENCE_MS;
  for (const id of ids) poll(id, nodes.a);

  // Node b lists the last ten as lost, but node a still sends the IDs of those that it has no room for.
  assertEquals(new Set(nodes.states().map(({ state }) => state)), new Set(["passing"]));
  assertEquals(new Set(nodes.states().map(({ token }) => token)), new Set(["web"]));
  assertEquals(nodes.status().tokens.map(({ routers, sessions }) => ({ routers, sessions })), [
    { routers: ids.length, sessions: ids.length },
  ]);
});

/** Nodes at which the tokens "shop" and "wiki" have one router each, and "evil" has thousands with long errors. */
function createFloodedNodes(): Nodes {
  const nodes = new Nodes();
  nodes.poll({ selfTest: selfTestIn("intermittent") }, { token: "shop", nodes: [nodes.a] });
  nodes.poll({ router: "quiet" }, { token: "wiki", nodes: [nodes.a] });
  const selfTest = { ...selfTestIn("failing"), error: "€".repeat(MAX_ERROR_CHARS) };
  for (let id = 0; id < 2000; id++) nodes.poll({ router: `r${id}`, selfTest }, { token: "evil", nodes: [nodes.a] });
  return nodes;
}

Deno.test("a flood of routers with one token does not hide those of other tokens", () => {
  const states = createFloodedNodes().states();

  // The tokens take turns at listing their unhealthy routers, and healthy ones come last.
  assertEquals(states.at(0), { token: "evil", state: "failing" });
  assertEquals(states.at(1), { token: "shop", state: "intermittent" });
  assertEquals(states.at(-1), { token: "wiki", state: "passing" });
});

Deno.test("a flood of routers does not make a roster too large to send", () => {
  const extract = createFloodedNodes().a.extract(WALL_MS);

  const { size } = new Blob([JSON.stringify(extract)]);
  assert(size < MAX_EXTRACT_BYTES, `${size} bytes`);
});

Deno.test("a router's error is made safe for terminals and chat messages", () => {
  const nodes = new Nodes();
  // Escaping makes this longer than the limit, so it is also truncated.
  const error = "\x1b[2J\n<!channel> [a](b) \u202e\u200b\0" + "x".repeat(260);

  nodes.poll({ selfTest: { ...selfTestIn("failing"), error } });

  const [router] = nodes.status().standalone;
  const escaped = String.raw`\u001b[2J\u000a\u003c!channel\u003e [a]\u0028b) \u202e\u200b\u0000`;
  assertEquals(router?.self_test.error, escaped.padEnd(MAX_ERROR_CHARS, "x"));
});

Deno.test("a router's malformed version is not shown", () => {
  const nodes = new Nodes();

  nodes.poll({ release: "1.0\x1b[31m" });

  const [router] = nodes.status().standalone;
  assertEquals(router?.version, null);
});

Deno.test("a router's number of sessions is capped at a million", () => {
  const nodes = new Nodes();

  nodes.poll({ sessions: 1e300 });

  const [router] = nodes.status().standalone;
  assertEquals(router?.sessions, 1_000_000);
});

Deno.test("a roster announces only the polls that change a router's state", () => {
  const nodes = new Nodes();
  const announcementsOf = (fields: Partial<RouterPoll>): number => {
    const before = nodes.changes;
    nodes.poll(fields, { nodes: [nodes.a] });
    return nodes.changes - before;
  };

  assertEquals(announcementsOf({}), 1, "a new router");
  assertEquals(announcementsOf({ sessions: 9, selfTest: { ...PASSING, age_ms: 9 } }), 0, "only new numbers");
  assertEquals(announcementsOf({ selfTest: selfTestIn("failing") }), 1, "a failing self-test");
  assertEquals(announcementsOf(GOODBYE), 1, "a goodbye");
});
