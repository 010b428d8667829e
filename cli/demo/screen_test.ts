// The terminal screen of `pgraft demo`, in which the user kills and freezes nodes while a test client writes rows.

import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import * as v from "valibot";
import { CLUSTER_RESPONSE } from "../../server/status/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { createPaint } from "../framework/text.ts";
import { type DemoScreen, fitToTerminal, renderDemoScreen } from "./screen.ts";

/** Compares a text with the snapshot of its exact wording, in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const CLUSTER = {
  term: 3,
  has_quorum: true,
  primary: { id: 2, epoch: 2, timeline: 3, lsn: "0/3000060" },
  sync: { mode: "quorum", required: 1, standbys: [1, 3] },
  members: [
    { id: 1, role: "none", state: "stopped", raft: "follower", timeline: 2 },
    { id: 2, role: "primary", state: "running", raft: "leader", open: true, timeline: 3 },
    { id: 3, role: "standby", state: "streaming", raft: "follower", timeline: 3, lag_bytes: 2048 },
  ],
};

/** The demo after a failover: node 1 was killed, and node 2 took over. */
const SCREEN: DemoScreen = {
  postgresVersion: "PostgreSQL 18.4 from npm",
  root: "/tmp/pgraft-demo-1",
  password: "secret",
  webUi: { url: "http://127.0.0.1:7401/#demo&token=t", isOpen: true },
  nodes: [1, 2, 3].map((id) => ({
    id,
    condition: id === 1 ? "killed" : "running",
    ports: { postgres: 5430 + id, readWrite: 7430 + id },
  })),
  view: v.parse(CLUSTER_RESPONSE, sampleOf(CLUSTER_RESPONSE, CLUSTER)),
  acknowledged: 1234,
  sinceLastRowMs: 12,
  lost: 0,
  events: [{ what: "node1 was killed", downtimeMs: 231, outcome: "node2 is now the primary" }],
  note: "",
};

const NO_COLORS = createPaint(false);

/** Renders `SCREEN` with some changes, and names the lines that the tests check. */
function render(changes: Partial<DemoScreen>): Record<"node2" | "testClient" | "note", string | undefined> {
  const lines = renderDemoScreen({ ...SCREEN, ...changes }, NO_COLORS);
  const [_title, _gap, _tableHeader, _node1, node2, _node3, ...belowTable] = lines;
  const [_gapAfterTable, testClient, _event, note] = belowTable;
  return { node2, testClient, note };
}

Deno.test("renderDemoScreen() shows the nodes, each event with its downtime, and the available keys", async (t) => {
  const text = renderDemoScreen(SCREEN, NO_COLORS).join("\n");

  assertMatch(text, /^1 +killed /m);
  assertMatch(text, /^2 +running +primary /m);
  assertStringIncludes(text, "node1 was killed: 0.23 s without writes");
  assertStringIncludes(text, "Keys: k kill primary");
  await assertWording(t, text);
});

Deno.test("renderDemoScreen() shows the current note", () => {
  const { note } = render({ note: "Wait" });

  assertEquals(note, "Wait");
});

Deno.test("renderDemoScreen() shows dashes for a node's cluster state when no node responds", () => {
  const { node2 } = render({ view: null });

  // The demo itself knows the node's ID, whether its process runs, and its address.
  assertEquals(node2?.split(/ +/), ["2", "running", "-", "-", "-", "-", "-", "127.0.0.1:5432"]);
});

Deno.test("renderDemoScreen() reports an outage that has lost rows", async (t) => {
  const { testClient } = render({ view: null, sinceLastRowMs: 1500, lost: 2 });

  assertStringIncludes(testClient ?? "", "2 LOST, no response for 1.50 s");
  await assertWording(t, testClient);
});

Deno.test("renderDemoScreen() says when the rows have not been checked yet", async (t) => {
  const { testClient } = render({ lost: null });

  assertStringIncludes(testClient ?? "", "not checked yet");
  await assertWording(t, testClient);
});

Deno.test("renderDemoScreen() explains that writes are blocked when a second node is down", async (t) => {
  // Node 1 is killed already.
  const nodes = SCREEN.nodes.map((node) => node.id === 2 ? { ...node, condition: "frozen" as const } : node);

  const { note } = render({ nodes });

  assertStringIncludes(note ?? "", "Only 1 of 3 nodes are running, so writes are blocked");
  await assertWording(t, note);
});

Deno.test("fitToTerminal() keeps all lines that fit", () => {
  assertEquals(fitToTerminal(["a", "b", "c"], { columns: 80, rows: 24 }), ["a", "b", "c"]);
});

Deno.test("fitToTerminal() leaves the last row to the cursor", () => {
  assertEquals(fitToTerminal(["a", "b", "c", "d"], { columns: 80, rows: 4 }), ["a", "b", "c"]);
  assertEquals(fitToTerminal(["a"], { columns: 80, rows: 1 }), []);
});

Deno.test("fitToTerminal() counts each row of a line that wraps", () => {
  // At 8 columns, these take 1, 2 and 1 rows. The cursor takes one more.
  const lines = ["a", "1234567890", "b"];

  assertEquals(fitToTerminal(lines, { columns: 8, rows: 24 }), lines);
  assertEquals(fitToTerminal(lines, { columns: 8, rows: 4 }), ["a", "1234567890"]);
  assertEquals(fitToTerminal(lines, { columns: 8, rows: 3 }), ["a"]);
});

Deno.test("fitToTerminal() does not count escape codes as columns", () => {
  const boldLine = "\x1b[1m12345678\x1b[22m";

  assertEquals(fitToTerminal([boldLine], { columns: 8, rows: 2 }), [boldLine]);
});
