import { assertEquals } from "@std/assert";
import * as v from "valibot";
import { CLUSTER_RESPONSE } from "../../server/status/schemas.ts";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { createPaint } from "../framework/text.ts";
import { type DemoScreen, fitToTerminal, renderDemoScreen } from "./screen.ts";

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

/** Renders `SCREEN` with some changes, and names the lines that the tests check. */
function render(changes: Partial<DemoScreen>): Record<"node2" | "writes" | "note", string | undefined> {
  const lines = renderDemoScreen({ ...SCREEN, ...changes }, createPaint(false));
  const [_title, _gap, _tableHeader, _node1, node2, _node3, ...belowTable] = lines;
  const [_gapAfterTable, writes, _event, note] = belowTable;
  return { node2, writes, note };
}

/** No node responds, no write has succeeded for 1.5 s, and two rows were lost. */
const OUTAGE: Partial<DemoScreen> = { lost: 2, sinceLastRowMs: 1500, view: null, note: "Wait" };

Deno.test("renderDemoScreen() shows the nodes, each event with its downtime, and the available keys", async (t) => {
  await assertWording(t, renderDemoScreen(SCREEN, createPaint(false)).join("\n"));
});

Deno.test("renderDemoScreen() shows the current note", () => {
  assertEquals(render(OUTAGE).note, "Wait");
});

Deno.test("renderDemoScreen() shows dashes for a node's cluster state when no node responds", () => {
  const cells = render(OUTAGE).node2?.split(/ +/);

  assertEquals(cells, ["2", "running", "-", "-", "-", "-", "-", "127.0.0.1:5432"]);
});

Deno.test("renderDemoScreen() reports lost rows, unchecked rows and two nodes that are down", async (t) => {
  // Node 1 is already down.
  const twoDown = SCREEN.nodes.map((node) => node.id === 2 ? { ...node, condition: "frozen" as const } : node);

  await assertWording(t, {
    "rows lost, and no answer": render(OUTAGE).writes,
    "two nodes down": render({ nodes: twoDown }).note,
    "rows not checked": render({ lost: null }).writes,
  });
});

Deno.test("fitToTerminal() keeps the lines that fit above the cursor's row", () => {
  // In 8 columns the bold line fits, because escape codes take no space. The next line wraps onto a second row.
  const lines = ["a", "\x1b[1m12345678\x1b[22m", "1234567890", "b"];
  const cases = [
    { columns: 80, rows: 24, keptLines: 4 },
    { columns: 8, rows: 24, keptLines: 4 },
    { columns: 80, rows: 4, keptLines: 3 },
    { columns: 8, rows: 5, keptLines: 3 },
    { columns: 8, rows: 4, keptLines: 2 },
    { columns: 80, rows: 1, keptLines: 0 },
  ];

  for (const { keptLines, ...terminal } of cases) {
    assertEquals(fitToTerminal(lines, terminal).length, keptLines);
  }
});
