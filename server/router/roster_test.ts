// Each node keeps a roster of the standalone routers that poll it. The status shows the merged rosters.
import { assert, assertEquals } from "@std/assert";
import { PASSING, routerPoll, selfTestIn } from "../../tests/kits/server/router_poll_kit.ts";
import type { RoutersJson } from "../status/router_schemas.ts";
import { LOST_MS, mergeRosters, RouterRoster } from "./roster.ts";
import { FORGOTTEN_MS } from "./router_update.ts";
import type { RouterPoll } from "./schemas.ts";

const WALL_MS = Date.UTC(2027, 0, 1);
const SILENCE_MS = FORGOTTEN_MS + 1;
const GOODBYE = { goodbye: true, report: null };
/** Half of what a note between nodes can hold, and some slack. */
const MAX_EXTRACT_BYTES = 36 * 1024;

/** The rosters of two nodes, with one clock. */
class Nodes {
  nowMs = 0;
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

  /** Each router's token and state. */
  states(): string[] {
    return this.status().standalone.map(({ token, lost_ms, self_test }) =>
      `${token} ${lost_ms === null ? self_test.state : "lost"}`
    );
  }
}

Deno.test("a router that polls several nodes is shown once, with its newest report", () => {
  const nodes = new Nodes();

  nodes.poll({ sessions: 1 });
  nodes.poll({ sessions: 7, selfTest: selfTestIn("failing") }, { nodes: [nodes.b] });

  assertEquals(nodes.states(), ["web failing"]);
  assertEquals(nodes.status().tokens, [{ name: "web", routers: 1, unlisted: 0, sessions: 7 }]);
});

Deno.test("the self-test of an older release is pending until it listens, and then unknown", () => {
  const nodes = new Nodes();
  const older = { selfTest: undefined, release: undefined, sessions: undefined };

  nodes.poll({ ...older, report: null });
  assertEquals(nodes.states(), ["web pending"]);

  nodes.poll(older);
  assertEquals(nodes.states(), ["web unknown"]);
});

Deno.test("a router that disappears without a goodbye is lost for some minutes", () => {
  const nodes = new Nodes();
  nodes.poll({});

  nodes.nowMs += SILENCE_MS;
  assertEquals([nodes.states(), nodes.status().tokens], [["web lost"], []]);

  nodes.nowMs += LOST_MS;
  assertEquals(nodes.states(), []);
});

/** What happens after a router has polled both nodes, and what is shown once its last poll is old. */
const DEPARTURES: readonly (readonly [string, (nodes: Nodes) => void, string[]])[] = [
  ["says goodbye", (nodes) => nodes.poll(GOODBYE), []],
  ["says goodbye to only one node", (nodes) => nodes.poll(GOODBYE, { nodes: [nodes.b] }), []],
  ["says goodbye, and a delayed poll follows", (nodes) => {
    nodes.poll(GOODBYE);
    nodes.poll({ sequence: 1 });
  }, []],
  ["says goodbye, but still takes part in planned stops", (nodes) => nodes.poll({ goodbye: true }), ["web lost"]],
  ["crashes, and its successor stops cleanly", (nodes) => nodes.poll({ router: "next", ...GOODBYE }), []],
  ["is replaced by one that overlaps with it", (nodes) => {
    nodes.poll({ router: "next" });
    nodes.nowMs += 1000;
    nodes.poll({});
    nodes.poll({ router: "next", ...GOODBYE });
  }, []],
  ["is given another token, and stops cleanly", (nodes) => nodes.poll(GOODBYE, { token: "new" }), []],
  ["is followed by one on another address", (nodes) => {
    nodes.poll({ router: "next", ...GOODBYE }, { address: "10.0.0.10" });
  }, ["web lost"]],
  ["is followed by one with another token", (nodes) => {
    nodes.poll({ router: "next", ...GOODBYE }, { token: "other" });
  }, ["web lost"]],
  ["crashes long after another has started beside it", (nodes) => {
    nodes.poll({ router: "next", ...GOODBYE });
    nodes.nowMs += 60_000;
    nodes.poll({});
  }, ["web lost"]],
];

for (const [name, event, expected] of DEPARTURES) {
  Deno.test(`a router is ${expected.length > 0 ? "" : "not "}shown as lost if it ${name}`, () => {
    const nodes = new Nodes();
    nodes.poll({});

    event(nodes);
    nodes.nowMs += SILENCE_MS;

    assertEquals(nodes.states(), expected);
  });
}

Deno.test("only the routers that the status shows in contact stretch the interval of self-tests", () => {
  const nodes = new Nodes();
  nodes.poll({ router: "lost" }, { address: "10.0.0.8" });
  nodes.nowMs += SILENCE_MS;

  nodes.poll({ router: "shown" });
  nodes.poll({ router: "hidden", ...GOODBYE }, { token: "mallory" });

  assertEquals(nodes.a.countInContact(), 1);
});

Deno.test("a lost router is forgotten when another starts with its token and address", () => {
  const nodes = new Nodes();
  nodes.poll({});
  nodes.nowMs += 60_000;

  nodes.poll({ router: "next" }, { nodes: [nodes.a] });

  assertEquals(nodes.states(), ["web passing"]);
});

Deno.test("a router is not lost while it reaches one node, or because a node has restarted", () => {
  const nodes = new Nodes();
  nodes.poll({});

  nodes.nowMs += SILENCE_MS;
  nodes.poll({}, { nodes: [nodes.a] });
  assertEquals(nodes.states(), ["web passing"]);

  nodes.b = nodes.start();
  assertEquals(nodes.states(), ["web passing"]);
});

Deno.test("a router is not lost if the roster of the node that it reaches is too full to list it", () => {
  const nodes = new Nodes();
  const pollAll = (rosters: RouterRoster[], from: number): void => {
    for (let at = from; at < 250; at++) nodes.poll({ router: `r${at}` }, { address: `10.0.1.${at}`, nodes: rosters });
  };
  pollAll([nodes.b], 240);

  nodes.nowMs += SILENCE_MS;
  pollAll([nodes.a], 0);

  assertEquals(new Set(nodes.states()), new Set(["web passing"]));
  assertEquals(nodes.status().tokens.map(({ routers, sessions }) => [routers, sessions]), [[250, 250]]);
});

Deno.test("a flood of routers with one token neither exceeds the size limit nor hides other tokens' routers", () => {
  const nodes = new Nodes();
  const selfTest = { ...selfTestIn("failing"), error: "\u20ac".repeat(300) };

  nodes.poll({ selfTest: selfTestIn("intermittent") }, { token: "shop" });
  nodes.poll({ router: "quiet" }, { token: "wiki" });
  for (let at = 0; at < 2000; at++) nodes.poll({ router: `r${at}`, selfTest }, { token: "evil", nodes: [nodes.a] });
  nodes.b = nodes.start();

  const states = nodes.states();
  const [first, second] = states;
  assertEquals([first, second, states.at(-1)], ["evil failing", "shop intermittent", "wiki passing"]);
  const { size } = new Blob([JSON.stringify(nodes.a.extract(WALL_MS))]);
  assert(size < MAX_EXTRACT_BYTES, `${size} bytes`);
});

Deno.test("a router's texts are escaped, and its numbers limited", () => {
  const nodes = new Nodes();
  const error = "\x1b[2J\n<!channel> [a](b) \u202e\u200b\0" + "x".repeat(260);

  nodes.poll({ release: "1.0\x1b[31m", sessions: 1e300, selfTest: { ...selfTestIn("failing"), error } });

  const [router] = nodes.status().standalone;
  const escaped = String.raw`\u001b[2J\u000a\u003c!channel\u003e [a]\u0028b) \u202e\u200b\u0000`;
  assertEquals([router?.version, router?.sessions], [null, 1_000_000]);
  assertEquals(router?.self_test.error, escaped.padEnd(300, "x"));
});

Deno.test("a roster notifies the other nodes of a change of state, but not of every poll", () => {
  const nodes = new Nodes();
  const changesOf = (fields: Partial<RouterPoll>): number => {
    const before = nodes.changes;
    nodes.poll(fields, { nodes: [nodes.a] });
    return nodes.changes - before;
  };

  const polls = [
    {},
    { sessions: 9, selfTest: { ...PASSING, age_ms: 9 } },
    { selfTest: selfTestIn("failing") },
    GOODBYE,
  ];

  assertEquals(polls.map(changesOf), [1, 0, 1, 1]);
});
